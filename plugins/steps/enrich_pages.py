"""The step `enrich` with pages: requests one page after the other, and adds the items of all."""

from collections.abc import Mapping, Sequence
from typing import Any, Final, Protocol

import msgspec
from esb_plugins.steps.misses import MissOptions, is_empty_miss, missing_response, resolve_miss
from esb_plugins.steps.page_numbers import PageNumbers, join_references, page_numbers
from esb_plugins.steps.paging import (
    NUMBER_HEADER,
    PageRequest,
    PagingOptions,
    compile_option,
    digests_of,
    end_statuses,
    evaluate_items,
    list_of_items,
    next_link,
    page_field,
    pointer_to_next,
)
from esb_plugins.steps.response_trees import ResponseTrees
from msgspec import Struct

from esb import (
    Answer,
    CaselessHeaders,
    ContentType,
    Context,
    Message,
    MessageError,
    MissingField,
    Question,
    Rejected,
    Text,
    TreePath,
    reports_errors,
)

MAX_LIST_BYTES: Final = 50_000_000
"""The size of all pages of one message."""
_MAX_COURSES: Final = 1000


class ListOptions(PagingOptions, MissOptions, Protocol):
    """The options of the step `enrich` that `PagedEnrich` uses."""

    @property
    def pages(self) -> int: ...
    @property
    def repeats(self) -> bool: ...


class _Course(Struct):
    """The progress through a paged list after its first `count` responses.

    `pages` of them have new items. `following` is the address, cursor or number of the next page. `digests` belong to
    the items of the last response, and `further` is its sign of a further page. `longest` is the largest number of
    items in a page.
    """

    following: Any
    count: int = 0
    pages: int = 0
    size: int = 0
    longest: int = 0
    is_over: bool = False
    digests: Sequence[str] = ()
    further: str = ""
    seen: set[int] = set()


class _NoList(Exception):
    """Raised when the requests for a list have found nothing, so that `miss` applies."""


class PagedEnrich:
    """Requests all pages of a list from a target, and adds their items to the body.

    Each request and each response is on disk, so after a crash the step goes on with the next page.
    """

    timeout = None

    def __init__(self, target: str, key: Text, into: TreePath, paging: ListOptions, context: Context) -> None:
        self.targets = (target,)
        self._target = target
        self._key = key
        self._into = into
        self._paging = paging
        self._most = paging.pages
        self._repeats = paging.repeats
        self._items = compile_option(context, "items", paging.items)
        self._pointer = compile_option(context, "next" if paging.next else "cursor", paging.next or paging.cursor)
        is_counted = paging.page is not None and paging.cursor is None
        self._numbers = page_numbers(paging.page or "", paging.first, paging.step) if is_counted else None
        self._field = page_field(paging)
        self._end = end_statuses(paging)
        self._responses = ResponseTrees(context)
        self._json = context.codec("json")
        self._documents = context.documents
        self._courses: dict[tuple[Any, ...], _Course] = {}  # each request would decode all pages before it again

    def following(self, message: Message, answers: Mapping[str, Answer]) -> Question | None:
        """Returns the request for the next page, or None when the list has ended or cannot be completed."""
        position = self._next_position(message, answers) if answers else self._paging.first
        if answers and position is None:
            return None
        body = self._key.fill(message)
        if self._field is not None and not isinstance(body, Mapping):
            raise MessageError(
                f"page is {self._paging.page}, but with gives no object to put that field into. "
                "Make the value of with an object",
                code="M541",
                place="enrich",
            )
        if self._field is not None and position is not None:
            body = self._field.put(body, position)
        request = Question.about(self._target, message, body, self._json)
        page = msgspec.json.encode(self._page_request(position, is_first=not answers)).decode()
        return Question(self._target, request.message, number=len(answers) + 1, page=page)

    def _page_request(self, position: Any, *, is_first: bool) -> PageRequest:
        paging = self._paging
        end = () if is_first else self._end
        if paging.next is not None and not is_first:
            return PageRequest(address=position, method=paging.next_method or "GET", end=end)
        if paging.page is None or self._field is not None:
            return PageRequest(end=end)
        return PageRequest(parameter=paging.page, value=None if position is None else str(position), end=end)

    def answered(self, message: Message, answers: Mapping[str, Answer]) -> Sequence[Message]:
        """Returns the message with the items of all pages. Raises MessageError if the list is incomplete."""
        course = _Course(self._paging.first)
        try:
            found = self._follow(course, message, answers)
            if not course.is_over:
                raise self._cut(f"page {course.count + 1} was not requested")
            if is_empty_miss(self._paging, found):
                raise _NoList("the list is empty")
        except _NoList as error:
            found = resolve_miss(
                self._paging, missing_response(f"{self._target}: {error}", "enrich", *answers.values())
            )
        return (message.with_fields([(self._into, found)], "enrich"),)

    def _next_position(self, message: Message, answers: Mapping[str, Answer]) -> Any:
        """Returns the address, cursor or number of the next page, or None. Continues from the cached progress of the
        last call, if there is one for these responses.
        """
        newest = self._answer(message, answers, len(answers))
        mark = _mark(message, len(answers) - 1, self._answer(message, answers, max(len(answers) - 1, 1)))
        course = self._courses.pop(mark, None) or _Course(self._paging.first)
        try:
            self._follow(course, message, answers)
        except MessageError, _NoList:
            return None  # `answered` reports it
        if course.is_over:
            return None
        if len(self._courses) >= _MAX_COURSES:
            self._courses.clear()
        self._courses[_mark(message, len(answers), newest)] = course
        return course.following

    def _answer(self, message: Message, answers: Mapping[str, Answer], number: int) -> Answer:
        return answers[Question(self._target, message, number=number).called]

    def _follow(self, course: _Course, message: Message, answers: Mapping[str, Answer]) -> list[Any]:
        """Advances the paging progress `course` through the responses that it has not seen, and returns their items.

        Raises MessageError when the list cannot be completed, and _NoList.
        """
        found: list[Any] = []
        while course.count < len(answers) and not course.is_over:
            found += self._advance(course, self._answer(message, answers, course.count + 1))
        # Counted pages end only with a page that has no new items, so that page does not count.
        if (course.pages if self._numbers else course.count + (not course.is_over)) > self._most:
            raise self._cut(f"it has more than {self._most} pages. Raise the option pages, then release the message")
        if course.size > MAX_LIST_BYTES:
            raise self._cut(f"its pages have more than {MAX_LIST_BYTES // 10**6} MB")
        return found

    def _advance(self, course: _Course, answer: Answer) -> Sequence[Any]:
        """Processes the response for one page: updates the paging progress `course`, and returns the new items."""
        is_first = not course.count
        number = course.count + 1
        if not is_first and answer.status in (204, *self._end):
            if course.further and answer.status != 204 and self._paging.end is None:
                advice = f"If that is the end of the list, write end = [{answer.status}]"
                raise self._cut(f"page {number} was announced, and is answered with {answer.status}. {advice}")
            course.is_over = True
            return ()
        if not answer.found:
            raise _NoList(answer.missing) if is_first else self._cut(f"page {number}: {answer.missing}")
        scope, items = self._read(answer, is_first=is_first)
        if self._numbers is None:
            is_new = True
            following = self._point_further(scope, course.following)
        else:
            is_new, following = self._count_further(self._numbers, course, answer, items)
        if following is None and items and answer.further:
            reason = f"the response has a further page ({answer.further}) that next, cursor or page do not find"
            raise self._cut(f"{reason}. To use only the pages that they find, write partial = true in the target")
        is_circle = hash(repr(following)) in course.seen
        if is_circle and is_new and items:  # some APIs repeat their last cursor when there is nothing more
            raise self._cut(f"page {number} leads back to an earlier one")
        course.seen.add(hash(repr(following)))
        course.count = number
        course.following = following
        course.further = answer.further
        course.is_over = following is None or is_circle
        course.size += len(answer.body)
        course.pages += is_new and bool(items)
        return items if is_new else ()

    def _count_further(
        self, numbers: PageNumbers, course: _Course, answer: Answer, items: Sequence[Any]
    ) -> tuple[bool, int | None]:
        """For paging by page number, returns whether this page is new, and the number of the next one.

        A full page that comes twice may be the last one, but an API also answers so when it ignores the parameter or
        limits it.
        """
        reported = answer.headers.get(NUMBER_HEADER, "")
        digests = self._digests(items)
        number = int(reported) if course.following is None and reported.isdecimal() else course.following
        try:
            is_new, following = numbers.next_page(number, digests, course.digests)
        except Rejected as error:
            raise self._cut(str(error)) from error
        is_repeat = following is None and bool(items) and digests == course.digests
        if is_repeat and len(items) >= course.longest and not (self._repeats or answer.further):
            advice = (
                f'Check that the API knows page = "{self._paging.page}". '
                "If the API repeats its last page, write repeats = true"
            )
            raise self._cut(f"page {course.count + 1} equals the one before. {advice}")
        course.digests, course.longest = digests, max(course.longest, len(items))
        return is_new, following

    def _point_further(self, scope: Mapping[str, Any], position: Any) -> Any:
        """The address or the cursor of the next page, or None."""
        found = None if self._pointer is None else pointer_to_next(self._pointer, scope)
        if found is None or self._field is not None:
            return found
        if isinstance(found, (list, Mapping)) or (self._paging.next and not isinstance(found, str)):
            raise self._cut(f"the next page is {type(found).__name__}, which cannot be used in an address")
        return join_references(position or "", found.strip()) if self._paging.next else found

    def _read(self, answer: Answer, *, is_first: bool) -> tuple[Mapping[str, Any], Sequence[Any]]:
        """Parses a page, and returns its variables for expressions and its items."""
        assert self._items is not None
        body = self._responses.read(self._target, answer) if answer.body.strip() else None
        link = next_link(answer.headers.get("link", ""))
        scope = {"status": answer.status, "header": CaselessHeaders(answer.headers), "body": body, "Link": link}
        if reports_errors(body):
            raise self._cut("a page reports errors. To request such a page again, set `ok` or `later` in the target")
        try:
            value = [] if body is None else evaluate_items(self._items, scope)
        except MissingField as error:
            if is_first and not answer.further:
                self._check_document(body, has_items=False)
                raise _NoList(f"the response has no items: {error}") from error
            value = []
        items = list_of_items(value, body, is_xml=ContentType.parse(answer.media_type).format == "xml")
        if items is None:
            raise self._cut(f"{self._items.text:.60} is no list in the response")
        self._check_document(body, has_items=bool(items))
        return scope, items

    def _check_document(self, tree: Any, *, has_items: bool) -> None:
        """Reports a page that is not the expected kind of document, because it would end the list early."""
        items = self._paging.items or ""
        pointer = self._paging.next or self._paging.cursor or ""
        partner = self._documents.partner(f"target.{self._target}", items)
        if reason := partner.check_items(tree, items, pointer, has_items=has_items):
            partner.note_empty(reason)

    def _digests(self, items: Sequence[Any]) -> Sequence[str]:
        return digests_of([self._json.encode(item) for item in items])

    def _cut(self, reason: str) -> MessageError:
        """Returns the error for a list that is incomplete for this reason."""
        return MessageError(f"the list of {self._target} is not whole: {reason}", code="M541", place="enrich")


def _mark(message: Message, count: int, newest: Answer) -> tuple[Any, ...]:
    """Returns the cache key for the progress of a message after its first `count` responses."""
    return message.uid, count, newest.about, hash(newest.body)
