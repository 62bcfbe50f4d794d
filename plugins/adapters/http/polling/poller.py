"""Goes through the pages of one poll, and commits the position of the source with their items."""

from collections.abc import Mapping, Sequence
from decimal import Decimal
from itertools import batched
from typing import Any, Final, NoReturn

from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import MAX_EVIDENCE_BYTES
from esb_plugins.adapters.http.paging import Progress, source_message_ids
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

from esb import Accept, Busy, Context, Incoming, MessageError, Rejected, StoreError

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
        self.is_window_unread = False
        """Whether no item of the current window was accepted, so that the window may still get a later end."""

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
        return self._json.encode(to_builtins(progress, builtin_types=(Decimal,)))

    async def poll(self, accept: Accept) -> None:
        """Fetches, reads and commits page after page, up to the last one or the limit `pages`.

        It begins where the last poll was interrupted."""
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
            if page.unexpected is not None:
                await self._refuse_page(page.unexpected, response)
            next_url = self._unseen_next_url(page, url, seen_urls)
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
        if not is_only_page or self._options.is_post or self._options.period:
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

    async def _refuse_page(self, page: UnexpectedPage, response: Response) -> NoReturn:
        """Reports an unexpected page, and raises Rejected. The next poll begins at the first page of this one, since
        the address of a later page may expire.

        A time window without items gets a new end: if its page means "empty", only a longer one has another answer.
        """
        self.progress = self.progress.restarted()
        window = self.progress.window
        if window is not None and self.is_window_unread:
            await self.save(replace(self.progress, window=replace(window, end=None)))
        await self._documents.report(page)
        await self._documents.end_problems(self.progress.doubts, current=[page.form])
        raise Rejected(page.reason, evidence=response.body[:MAX_EVIDENCE_BYTES], code="D543")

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
        elif (progress.state, progress.count) != (self.progress.state, self.progress.count):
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
            Incoming(body=body, source_id=source_id, media_type=media, about={**about, "index": index})
            for index, (body, source_id) in enumerate(zip(page.bodies, ids, strict=True), 1)
        ]
        messages[-1] = replace(messages[-1], checkpoint=self._encode_checkpoint(position))
        return messages


async def accept_all(accept: Accept, messages: Sequence[Incoming], context: Context) -> None:
    """Submits the messages of a page, and returns when all are on disk or finally refused.

    The last one carries the checkpoint, so it is submitted after the others."""
    for batch in batched(messages[:-1], MAX_BATCH_ITEMS, strict=False):
        waiting: Sequence[Incoming] = batch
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
        except Busy, StoreError:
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
