"""Goes through the pages of one poll, and commits the position of the source with their items."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any, Final

from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.paging import DoubtedPoll, Doubts, Progress, source_message_ids
from esb_plugins.adapters.http.polling import poll_doubts
from esb_plugins.adapters.http.polling.page_fetcher import PageFetcher
from esb_plugins.adapters.http.polling.page_reader import Page, PageReader
from esb_plugins.adapters.http.polling.poll_documents import PollDocuments, UnexpectedPage
from esb_plugins.adapters.http.polling.poll_options import HttpPoll
from esb_plugins.adapters.http.polling.poll_request import PollRequests
from esb_plugins.adapters.http.polling.poll_state import state_after, state_after_empty_page, uses_item, went_back
from esb_plugins.adapters.http.polling.poll_window import time_of_header
from esb_plugins.adapters.http.source_client import SourceClient
from esb_plugins.steps.paging import digests_of
from msgspec import to_builtins
from msgspec.structs import replace

from esb import (
    Accept,
    Busy,
    Context,
    DeliveryError,
    Incoming,
    MessageError,
    Rejected,
    StoreError,
    Throttled,
    note_guess,
)

MAX_GROWTH_S: Final = 86400
"""Without `longest`, a window with an unexpected page grows up to this length."""
MAX_EQUAL_STATES: Final = 3
"""How often unexpected pages must give the same new state before it is taken.

An error with the current time gives another state each time."""
RETRY_DELAY_S: Final = 1.0
"""Wait before items that were refused temporarily are submitted again."""
MAX_BATCH_ITEMS: Final = 200
"""Maximum number of items in one commit."""


class HttpPoller:
    """Polls an API. A page is requested again until its last item is on disk; the source message ids of its items
    prevent duplicates."""

    def __init__(self, options: HttpPoll, context: Context, client: SourceClient, documents: PollDocuments) -> None:
        self._options = options
        self._context = context
        requests = PollRequests(options, context)
        self._fetcher = PageFetcher(options, context, client, requests)
        self._reader = PageReader(options, context, requests, documents)
        self._items_program = self._reader.items_program
        self._documents = documents
        self._state_programs = {name: context.expression(text) for name, text in options.state.items()}
        state_uses_items = any(map(uses_item, self._state_programs.values()))
        self._has_positions = self._items_program is not None and state_uses_items
        self._json = context.codec("json")
        self.progress = Progress(state=options.start)
        self._has_gone_back = False
        # An item with its own position is the same item in every page and poll.
        self._is_known_by_content = self._has_positions or (options.has_overlap and self._items_program is not None)
        self._offered_states: list[Mapping[str, Any]] = []
        """The states that the latest unexpected pages have given."""
        self.every = context.every or 60.0
        self._restarts = 0
        self._regular_progress: Progress | None = None
        """The position of the source, while `progress` is that of a repeat."""
        self._as_of: float | None = None
        """While a window is repeated: the time at which its items should have come."""
        self.current_forms: set[str] = set()
        """The forms of the unexpected pages since the latest regular poll began."""
        self.is_window_unread = False
        """Whether no item of the current window was accepted, so that the window may still get a later end."""
        self.begins_again = False
        """Whether the latest poll has gone back to its beginning, so that its window is not complete."""

    def with_closed_window(self, progress: Progress) -> Progress:
        """Returns the source's position after a complete poll, from which the next time window begins."""
        if progress.window is None or self._options.period is None:
            return progress
        return replace(progress, window=progress.window.closed(self._options.period))

    async def save(self, progress: Progress) -> None:
        """Saves the source's position as its checkpoint, without storing a message."""
        await self._context.save_checkpoint(self._encode_checkpoint(progress))
        self.progress = progress

    def _encode_checkpoint(self, progress: Progress) -> bytes:
        """Encodes the source's position as the JSON of its checkpoint.

        The repeat of an earlier poll must not move the source, so it saves the regular position.
        """
        return self._json.encode(to_builtins(self._regular_progress or progress, builtin_types=(Decimal,)))

    async def poll(self, accept: Accept) -> None:
        """Reads all pages, beginning where the last poll was interrupted."""
        self.current_forms.clear()
        self.begins_again = False
        await self._read_pages(accept)

    async def repeat(self, accept: Accept, polls: Sequence[DoubtedPoll], *, is_early: bool = False) -> float:
        """Repeats polls that got an unexpected page, and returns the seconds that the API asks us to wait.

        With `is_early` the repeat precedes the items of the page that has ended an outage.
        """
        now = self._context.clock.now()
        for poll in polls:
            try:
                rest = await self._read_again(accept, poll, is_late=poll.api != "unknown" and not is_early)
            except Throttled as error:
                return error.after or self.every
            doubts = poll_doubts.after_repeat(self.progress.doubts, poll, rest, now)
            await self.save(replace(self.progress, doubts=doubts))
        return 0.0

    async def _end_outage(self, accept: Accept) -> None:
        """Repeats the time windows that got unexpected pages, now that the API works again.

        This comes before newer items are accepted, so that no old value overwrites a new one. The repeat of a request
        without an end time has to wait, because it brings some of the newer items too.
        """
        self.progress = replace(self.progress, doubts=poll_doubts.after_expected_page(self.progress.doubts))
        if not self._options.sends_window_end:
            return
        polls = [poll for poll in self.progress.doubts.polls if poll.api == "is back"]
        is_announced = self._reader.is_next_announced
        throttled_s = await self.repeat(accept, polls, is_early=True)
        self._reader.is_next_announced = is_announced
        if throttled_s:
            await self._context.clock.sleep(throttled_s)

    async def _read_again(self, accept: Accept, poll: DoubtedPoll, *, is_late: bool) -> DoubtedPoll | None:
        """Repeats a poll that got an unexpected page, and returns the part of it that is still unread, or None.

        The position of the source stays. Raises Throttled and StoreError; any other failure concerns only this poll.
        """
        regular = self.progress
        self._regular_progress = regular
        # A request without an end also brings the newest items, so they have no common age.
        self._as_of = poll.since if self._options.sends_window_end else None
        self.progress = replace(poll.position, doubts=Doubts(confirmed=regular.doubts.confirmed))
        try:
            await self._read_pages(accept)
            is_complete = not self.progress.url
        except Throttled:
            raise
        except (DeliveryError, MessageError) as error:
            self._context.logger("http").warning("%s: a repeated poll failed with %s", self._context.name, error.code)
            is_complete = False
        finally:
            reached = self.progress
            self.progress = regular
            self._regular_progress = None
            self._as_of = None
        unread = reached.doubts.polls[0].position if reached.doubts.polls else reached
        if is_late and unread.count > poll.position.count:
            if self._options.sends_window_end:
                self._note_late_items(poll)
            else:
                self._note_items_without_age()
        if reached.doubts.polls:
            return reached.doubts.polls[0]
        return None if is_complete else replace(poll, position=replace(reached, doubts=Doubts()))

    def _note_late_items(self, poll: DoubtedPoll) -> None:
        """Reports that the items of a repeated time window have arrived after newer ones.

        It is a problem if the route keeps an order, and the items are too old for the check that holds stale updates.
        """
        route = self._context.accepted_format()
        is_guarded = self._context.clock.now() - poll.since < route.guarded_for_s
        meaning = "the items of a repeated window arrive after newer ones"
        remedy = "check the records of that window, or write strict = true to keep the order"
        if is_guarded:
            remedy = "esb held lists those that would overwrite a newer value. To keep the order, write strict = true"
        note_guess(meaning, remedy, is_notice=True, is_information=is_guarded or not route.is_ordered)

    def _note_items_without_age(self) -> None:
        """Notes for the operator that the items of a repeated poll without an end time may overwrite newer values
        unnoticed.

        It is only information, because many APIs give the present values.
        """
        if self._context.accepted_format().is_ordered:
            meaning = "the items of a repeated poll arrive after newer ones, and may overwrite newer values"
            remedy = "check their records at the target, or write strict = true to keep the order"
            note_guess(meaning, remedy, is_information=True)

    async def _read_pages(self, accept: Accept) -> None:
        """Fetches, reads and commits page after page, up to the last one or the limit `pages`."""
        scope: dict[str, Any] = {"state": dict(self.progress.state)}
        if self.progress.window is not None and self._options.period is not None:
            scope["period"] = self.progress.window.variables(self._options.period)
        max_pages = self._begin_poll()
        url = self.progress.url or self._fetcher.first_url(scope)
        seen_urls = {url}
        for _ in range(max_pages):
            response = await self._fetch_page(url, scope)
            if response is None:
                return
            page = self._reader.read(url, response, scope, self.progress)
            next_url = self._unseen_next_url(page, url, seen_urls)
            if page.unexpected is None:
                self._offered_states.clear()
                if not self.progress.url:
                    await self._end_outage(accept)
            else:
                await self._report_unexpected(page.unexpected, response)
                is_passed = await self._pass_unexpected(page, scope, has_next=bool(next_url))
                if not is_passed:
                    return
            # The ETag of a first page does not cover the following pages.
            is_only_page = not next_url and len(seen_urls) == 1
            progress = self._with_tag(page, url, response, is_only_page=is_only_page)
            if self._is_unchanged(page, progress):
                return
            progress = replace(
                progress,
                url=next_url,
                last_page=page.digests if self._reader.counts_pages else (),
                last_url=url,
                count=self._count_after(page, next_url),
                state=self._state_after(page, scope),
            )
            await self._commit_page(accept, page, response, progress)
            scope["state"] = progress.state
            if page.problem is not None:
                self.progress = progress.restarted()
                raise page.problem
            self.progress = progress
            if not next_url:
                self._restarts = 0
                return
            seen_urls.add(next_url)
            url = next_url
        self._context.logger("http").warning(
            "%s: more than %d pages (option pages). The next poll reads the rest",
            self._context.name,
            self._options.pages,
        )

    def _with_tag(self, page: Page, url: str, response: Response, *, is_only_page: bool) -> Progress:
        """Returns the position with the ETag of this page, or without any if the next poll cannot use it."""
        if not is_only_page or self._options.is_post or self._options.period or page.unexpected:
            return replace(self.progress, tagged="", tag="", tagged_items="")
        tag = response.headers.get("etag", "")
        items_digest = digests_of(["".join(page.digests).encode()])[0] if tag else ""
        return replace(self.progress, tagged=url, tag=tag, tagged_items=items_digest)

    def _is_unchanged(self, page: Page, new: Progress) -> bool:
        """Whether a page has the ETag and the items of the last poll, because the API ignores If-None-Match."""
        old = self.progress
        if not new.tag or page.problem is not None or old.url:
            return False
        return (new.tagged, new.tag, new.tagged_items) == (old.tagged, old.tag, old.tagged_items)

    def _unseen_next_url(self, page: Page, url: str, seen_urls: set[str]) -> str:
        """Returns the address of the next page, or "" if there is none or this poll has read it already."""
        if page.next_url == url and self._options.cursor is not None and not page.items:
            return ""  # some APIs repeat their last cursor when there is nothing more
        if page.next_url in seen_urls:
            self._context.logger("http").warning(
                "%s: a page leads back to one of this round: %s", self._context.name, page.next_url[:200]
            )
            return ""
        return page.next_url

    async def _report_unexpected(self, page: UnexpectedPage, response: Response) -> None:
        """Reports an unexpected page. With `strict` it keeps the position, and raises Rejected."""
        self.current_forms.add(page.form)
        try:
            await self._documents.report(page, response)
        except Rejected:
            await self._rewind()
            await self._documents.update_problems((self._regular_progress or self.progress).doubts, self.current_forms)
            raise

    async def _rewind(self) -> None:
        """Resets the position to the first page of this poll, since the address of a later page may expire.

        A time window without items gets a new end: if its page means "empty", only a longer one has another answer.
        """
        self.progress = self.progress.restarted()
        window = self.progress.window
        if window is not None and self.is_window_unread and self._regular_progress is None:
            await self.save(replace(self.progress, window=replace(window, end=None)))

    async def _pass_unexpected(self, page: Page, scope: Mapping[str, Any], *, has_next: bool) -> bool:
        """Handles an unexpected page, and returns whether the poll moves past it.

        If it does, the poll is saved for a repeat, or given up where a repeat would bring duplicates. Otherwise the
        next poll begins where this one did."""
        assert page.unexpected is not None
        progress = self.progress
        is_repeat = self._regular_progress is not None
        if not (is_repeat or self._state_programs or self._options.period):
            return True  # each poll reads the whole list
        self._offered_states = [*self._offered_states, self._state_after(page, scope)][-MAX_EQUAL_STATES:]
        if not (is_repeat or has_next) and self._is_covered_by_next_poll():
            await self._rewind()
            return False
        now = self._context.clock.now()
        position = progress if self._reader.counts_pages else progress.restarted()
        position = replace(position, first=progress.first, begun=progress.begun, tag="", doubts=Doubts())
        poll = DoubtedPoll(position, page.unexpected.form, since=now, asked_at=now)
        if is_repeat or self._is_known_by_content or self._options.sends_window_end:
            doubts = poll_doubts.with_poll(progress.doubts, poll)
        elif self._should_restart(page.unexpected, has_next=has_next):
            self._restarts += 1
            self.begins_again = True
            await self._rewind()
            return False
        else:  # a repeat would bring the items of later polls a second time
            doubts = poll_doubts.give_up(progress.doubts, poll)
        await self.save(replace(progress, doubts=doubts))
        if not has_next:  # the pages of the repeat need their own counts for the ids of their items
            self.progress = replace(self.progress, count=progress.count + self._options.pages)
        return True

    def _should_restart(self, page: UnexpectedPage, *, has_next: bool) -> bool:
        """Whether a poll goes back to its first page after an unexpected later page, because it cannot be repeated
        later.

        Restarts are limited only if the page may be a usual one: it has a next page, or no poll with items has ever
        ended without it.
        """
        if not self.progress.url or page.form in self.progress.doubts.given_up:
            return False
        may_be_usual = has_next or not self.progress.first
        return not may_be_usual or self._restarts < poll_doubts.MAX_REPEATS

    def _is_covered_by_next_poll(self) -> bool:
        """Whether a poll with an unexpected page needs no repeat of its own, because the next poll can replace it.

        That is so if the next poll can begin where this one did, and still brings the items that come later.
        """
        progress = self.progress
        window = progress.window
        if window is None or window.end is None or self._options.period is None:
            offered = self._offered_states[-1]
            leads_on = offered != progress.state and self._offered_states.count(offered) == MAX_EQUAL_STATES
            return progress.state == progress.begun and not leads_on
        has_room = window.end - window.start < int(self._options.period.longest or MAX_GROWTH_S)
        is_endless = not self._options.sends_window_end and self._options.period.longest is None
        return self.is_window_unread and (has_room or is_endless)

    def _count_after(self, page: Page, next_url: str) -> int:
        """Returns the value of the page counter after this page. The counter is a part of the source message ids.

        A checkpoint from another node may be below the counts that this store knows. So a complete poll moves on to a
        number that no node has used.
        """
        count = self.progress.count + bool(page.items)
        is_complete = count > self.progress.first and not next_url and page.problem is None
        unused = int(self._context.clock.now() * 1e6) if is_complete and self._context.runs_on_other_nodes else 0
        return max(count, unused)

    def _state_after(self, page: Page, scope: Mapping[str, Any]) -> Mapping[str, Any]:
        """Returns the values of `state` after this page."""
        before = self.progress
        if page.items:
            return state_after(self._state_programs, scope, page.items, before.begun)
        if self._reader.counts_pages and before.url:
            return before.state  # the page before may have got more items since it was read
        return state_after_empty_page(self._state_programs, scope, self._items_program, has_had_items=before.count > 0)

    async def _commit_page(self, accept: Accept, page: Page, response: Response, progress: Progress) -> None:
        """Stores the items of a page and the position behind it. An empty page saves only a new state or count."""
        # Without the next page the following poll begins where this one did, so that no page is omitted.
        position = progress if page.problem is None else progress.restarted()
        if not progress.url and page.problem is None:
            position = self.with_closed_window(position)
        if page.items:
            self.is_window_unread = False  # in a longer window, these items could get other ids
            count = self.progress.count + 1
            messages = self._make_messages(page, progress.last_url, response, count, position)
            await accept_all(accept, messages, self._context)
            self._warn_of_going_back(progress)
        elif page.unexpected or (progress.state, progress.count) != (self.progress.state, self.progress.count):
            await self._context.save_checkpoint(self._encode_checkpoint(position))

    def _begin_poll(self) -> int:
        """Sets the position at which a poll begins. Returns how many pages it may request."""
        position = self.progress
        if not position.url:
            self.progress = replace(position, first=position.count, begun=position.state, last_page=())
        elif self._reader.counts_pages and self._has_positions and position.last_url:
            # The last page may have got more items. The state of a later page would pass over them.
            self.progress = replace(position, url=position.last_url, last_page=())
            return self._options.pages + 1
        return self._options.pages

    def _warn_of_going_back(self, progress: Progress) -> None:
        """Logs once that a value of the state is lower than at the beginning of its poll."""
        if self._has_gone_back:
            return
        if names := went_back(progress.state, progress.begun):
            self._has_gone_back = True
            self._context.logger("http").warning(
                "%s: state.%s went back: the API gave only older items", self._context.name, names[0]
            )

    async def _fetch_page(self, url: str, scope: Mapping[str, Any]) -> Response | None:
        """Requests a page. Returns None if it has not changed, or if it is behind the last page. If another
        page is refused, its address may have expired: the poll then restarts at the first page, so that none is
        omitted."""
        try:
            response = await self._fetcher.fetch(url, scope, self.progress, is_announced=self._reader.is_next_announced)
        except Rejected:
            self.progress = self.progress.restarted()
            raise
        window = self.progress.window
        if response is None:
            self.progress = replace(self.progress, url="")
        elif window is not None and not self.progress.url:
            api_time = time_of_header(response.headers.get("date", ""))
            self.progress = replace(self.progress, window=replace(window, api_time=api_time))
        return response

    def _make_messages(
        self, page: Page, url: str, response: Response, count: int, position: Progress
    ) -> list[Incoming]:
        """Creates a message from each item of page `count`. The last one carries the new position as its checkpoint."""
        media = response.headers.get("content-type", "") if self._items_program is None else self._json.media_type
        prefix = self._context.name if self._is_known_by_content else f"{self._context.name} {count}"
        ids = source_message_ids(prefix, page.digests)
        about = {"url": url.partition("#")[0], "count": len(page.bodies)}
        messages = [
            Incoming(
                body=body, source_id=source_id, media_type=media, about={**about, "index": index}, as_of=self._as_of
            )
            for index, (body, source_id) in enumerate(zip(page.bodies, ids, strict=True), 1)
        ]
        messages[-1] = replace(messages[-1], checkpoint=self._encode_checkpoint(position))
        return messages


async def accept_all(accept: Accept, messages: Sequence[Incoming], context: Context) -> None:
    """Submits the messages of a page, and returns when all are on disk or finally refused.

    The last one carries the checkpoint, so it is submitted after the others."""
    for begin in range(0, len(messages) - 1, MAX_BATCH_ITEMS):
        waiting: Sequence[Incoming] = messages[begin : min(begin + MAX_BATCH_ITEMS, len(messages) - 1)]
        while waiting:
            outcomes = await accept.many(waiting)
            waiting = _sort_out(waiting, outcomes, context)
            if waiting:
                await context.clock.sleep(RETRY_DELAY_S)
    while True:
        try:
            await accept(messages[-1])
            return
        except MessageError as error:
            _log_refusal(error, context)
            return
        except (Busy, StoreError):
            await context.clock.sleep(RETRY_DELAY_S)


def _sort_out(messages: Sequence[Incoming], outcomes: Sequence[object], context: Context) -> list[Incoming]:
    """Returns the messages that must be submitted again, and logs the final refusals. Raises any other error."""
    waiting = []
    for message, outcome in zip(messages, outcomes, strict=True):
        if isinstance(outcome, MessageError):
            _log_refusal(outcome, context)
        elif isinstance(outcome, (Busy, StoreError)):
            waiting.append(message)
        elif isinstance(outcome, Exception):
            raise outcome
    return waiting


def _log_refusal(error: MessageError, context: Context) -> None:
    context.logger("http").warning("%s: its route refused an item: %s %s", context.name, error.code, error)
