"""The step `enrich` with pages: requests one page after the other, and adds the items of all."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
from esb_plugins.steps.page_numbers import join_references, page_numbers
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
    reports_errors,
)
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
    value_for_missing,
)

MAX_LIST_BYTES: Final = 50_000_000
"""The size of all pages of one message."""
_MAX_REMEMBERED_PAGES: Final = 10_000


class _Turn(Struct, frozen=True):
    """The meaning of one response: whether it `has_items` that are new, and the address, cursor or number of the
    `following` page, which is None after the last one."""

    has_items: bool
    following: Any


class _Course(Struct, frozen=True):
    """The responses with new items so far, and the `following` page, which is None after the last one."""

    pages: Sequence[Answer]
    following: Any


class _NoList(Exception):
    """The first request has found nothing."""


class PagedEnrich:
    """Each request and each response is on disk, so after a crash the step goes on with the next page."""

    timeout = None

    def __init__(
        self, target: str, key: Text, into: TreePath, *, miss: Any, paging: PagingOptions, most: int, context: Context
    ) -> None:
        self.targets = (target,)
        self._target, self._key, self._into, self._miss = target, key, into, miss
        self._paging, self._most = paging, most
        self._items = compile_option(context, "items", paging.items)
        self._pointer = compile_option(context, "next" if paging.next else "cursor", paging.next or paging.cursor)
        is_counted = paging.page is not None and paging.cursor is None
        self._numbers = page_numbers(paging.page or "", paging.first, paging.step) if is_counted else None
        self._field, self._end = page_field(paging), end_statuses(paging)
        self._codec, self._json = context.codec, context.codec("json")
        self._turns: dict[tuple[Any, ...], _Turn] = {}  # each request would decode all pages before it again

    def following(self, message: Message, answers: Mapping[str, Answer]) -> Question | None:
        position: Any = self._paging.first
        if answers:
            try:
                position = self._follow(message, answers).following
            except (MessageError, _NoList):
                return None  # `answered` reports it
            if position is None:
                return None
        body = self._key.fill(message)
        if self._field is not None and not isinstance(body, Mapping):
            raise MessageError(f"page is {self._paging.page}, but with gives no object", code="M541", place="enrich")
        if self._field is not None and position is not None:
            body = self._field.put(body, position)
        request = Question.about(self._target, message, body, self._json)
        page = msgspec.json.encode(self._page_request(position, is_first=not answers)).decode()
        return Question(self._target, request.message, number=len(answers) + 1, page=page)

    def _page_request(self, position: Any, *, is_first: bool) -> PageRequest:
        paging, end = self._paging, () if is_first else self._end
        if paging.next is not None and not is_first:
            return PageRequest(address=position, method=paging.next_method or "GET", end=end)
        if paging.page is None or self._field is not None:
            return PageRequest(end=end)
        return PageRequest(parameter=paging.page, value=None if position is None else str(position), end=end)

    def answered(self, message: Message, answers: Mapping[str, Answer]) -> Sequence[Message]:
        try:
            course = self._follow(message, answers)
            found = [item for page in course.pages for item in self._read(page, is_first=False)[1]]
        except _NoList as error:
            found = value_for_missing(self._miss, MissingField(f"{self._target}: {error}", code="M354", place="enrich"))
        return (message.with_fields([(self._into, found)], "enrich"),)

    def _follow(self, message: Message, answers: Mapping[str, Answer]) -> _Course:
        """Goes through the responses. Raises MessageError when the list cannot become whole, and _NoList."""
        pages: list[Answer] = []
        position: Any = self._paging.first
        before: Answer | None = None
        seen: set[str] = set()
        for number in range(1, len(answers) + 1):
            answer = answers[Question(self._target, message, number=number).called]
            if before is not None and answer.status in (204, *self._end):
                return _Course(pages, None)
            if not answer.found:
                raise _NoList(answer.missing) if before is None else self._cut(f"page {number}: {answer.missing}")
            turn = self._turn(answer, before, position)
            pages += [answer] if turn.has_items else []
            position, before = turn.following, answer
            if position is None:
                break
            if repr(position) in seen:
                if not turn.has_items:  # some APIs repeat their last cursor when there is nothing more
                    return _Course(pages, None)
                raise self._cut(f"page {number} leads back to an earlier one")
            seen.add(repr(position))
        self._check_limits(answers, len(pages), goes_on=position is not None)
        return _Course(pages, position)

    def _check_limits(self, answers: Mapping[str, Answer], pages: int, *, goes_on: bool) -> None:
        """Counted pages end only with a page that has no new items, so that page does not count."""
        if (pages if self._numbers else len(answers) + goes_on) > self._most:
            raise self._cut(f"it has more than {self._most} pages; raise pages, then release the message")
        if sum(len(answer.body) for answer in answers.values()) > MAX_LIST_BYTES:
            raise self._cut(f"its pages have more than {MAX_LIST_BYTES // 10**6} MB")

    def _turn(self, answer: Answer, before: Answer | None, position: Any) -> _Turn:
        key = (repr(position), hash(answer.body), repr(answer.headers), answer.further, before and hash(before.body))
        if (turn := self._turns.get(key)) is None:
            if len(self._turns) >= _MAX_REMEMBERED_PAGES:
                self._turns.clear()
            turn = self._turns[key] = self._read_turn(answer, before, position)
        return turn

    def _read_turn(self, answer: Answer, before: Answer | None, position: Any) -> _Turn:
        scope, items = self._read(answer, is_first=before is None)
        if self._numbers is None:
            turn = _Turn(bool(items), self._point_further(scope, position))
        else:
            reported = answer.headers.get(NUMBER_HEADER, "")
            number = int(reported) if position is None and reported.isdecimal() else position
            earlier = () if before is None else self._read(before, is_first=False)[1]
            try:
                is_new, following = self._numbers.next_page(number, self._digests(items), self._digests(earlier))
            except Rejected as error:
                raise self._cut(str(error)) from error
            turn = _Turn(is_new and bool(items), following)
        if turn.following is None and items and answer.further:
            raise self._cut(f"the response has a further page ({answer.further}) that next, cursor or page do not find")
        return turn

    def _point_further(self, scope: Mapping[str, Any], position: Any) -> Any:
        """The address or the cursor of the next page, or None."""
        found = None if self._pointer is None else pointer_to_next(self._pointer, scope)
        if found is None or self._field is not None:
            return found
        if isinstance(found, (list, Mapping)) or (self._paging.next and not isinstance(found, str)):
            raise self._cut(f"the next page is {type(found).__name__}, which cannot be used in an address")
        return join_references(position or "", found.strip()) if self._paging.next else found

    def _read(self, answer: Answer, *, is_first: bool) -> tuple[Mapping[str, Any], Sequence[Any]]:
        """The variables of a page, and its items."""
        assert self._items is not None
        body = answer.tree(self._codec) if answer.body.strip() else None
        link = next_link(answer.headers.get("link", ""))
        scope = {"status": answer.status, "header": CaselessHeaders(answer.headers), "body": body, "Link": link}
        if reports_errors(body):
            raise self._cut("a page reports errors; `ok` or `later` of the target can have it requested again")
        try:
            value = [] if body is None else evaluate_items(self._items, scope)
        except MissingField as error:
            if is_first and not answer.further:
                raise _NoList(f"the response has no items: {error}") from error
            value = []
        items = list_of_items(value, body, is_xml=ContentType.parse(answer.media_type).format == "xml")
        if items is None:
            raise self._cut(f"{self._items.text:.60} is no list in the response")
        return scope, items

    def _digests(self, items: Sequence[Any]) -> Sequence[str]:
        return digests_of([self._json.encode(item) for item in items])

    def _cut(self, reason: str) -> MessageError:
        return MessageError(f"the list of {self._target} is not whole: {reason}", code="M541", place="enrich")
