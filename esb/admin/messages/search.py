"""The search for messages. It matches only texts that its response may show, never a hidden value."""

import asyncio
import html
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from time import monotonic
from typing import Any, Final, NotRequired, TypedDict, cast, get_args

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.access.path_keys import hide_unknown_keys, read_known_names
from esb.admin.access.redactor import Received, Redactor, WithholdingRedactor
from esb.admin.api.merge_rules import MemberResponse
from esb.admin.api.name_fields import TargetName
from esb.admin.api.payload_fields import NO_RIGHT
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import scopes
from esb.admin.endpoints.declarations import get
from esb.admin.held.troubles import describe_code
from esb.admin.messages.message_words import MAX_QUERY_CHARS
from esb.admin.messages.search_terms import (
    find_key_starts,
    find_once_keys,
    name_in_search,
    shows_key_start,
    without_key_name,
)
from esb.admin.monitoring.message_states import read_overall_state
from esb.admin.request_parsing import (
    WITHHELD,
    BadRequest,
    Forbidden,
    check_name,
    parse_limit,
    parse_only_routes,
    parse_past_time,
)
from esb.admin.request_types import SearchRequest
from esb.admin.serializers import MessageJson, message_json
from esb.admin.store import message_search
from esb.admin.store.message_search import MessageTexts, Position, Search
from esb.engine.store.journeys import MessageRow
from esb.engine.store.outbox.file_names import fold_text, received_name
from esb.engine.store.records import MessageState
from esb.engine.store.sqlite.body_files import BodyFiles
from esb.errors import BodyDamaged, StoreError
from esb.message.part_names import Names

MAX_BODY_BYTES = 1_000_000
_ONCE_KEY: Final = "once key"
_CONTEXT_CHARS: Final = 60
_WORDS: Final = re.compile(r'"([^"]+)"|([^\s"]+)')
_ESCAPES: Final = re.compile(r"(?:\\u[0-9a-fA-F]{4}|\\[/\\])+|&#?\w{2,8};")

SEARCH_STATES: Final = (*get_args(MessageState), "parked", "held")
PAGE_SIZE: Final = 50
TIME_LIMIT_S = 3.0
_BODIES_OF_BATCH: Final = 100
_POSITION: Final = re.compile(r"(\d{1,12}(?:\.\d{1,20})?)-(\d{1,18})", re.ASCII)
_INVISIBLE: Final = dict.fromkeys((0xFEFF, 0x200B, 0x200E, 0x200F))
"""Characters that come along when a number is copied from a mail or a spreadsheet."""


Excerpt = TypedDict("Excerpt", {"in": str, "text": str})


class Scanned(Struct, frozen=True):
    """The result of searching the body of one message.

    `excerpt` is empty for a body without the words, and None for one that cannot be searched.
    """

    row: MessageRow
    excerpt: str | None


class BodyScanner:
    """Finds the message bodies that contain all words of a query. Words in double quotes must stand together.

    Each body is masked first, so that a search for a hidden value finds nothing.
    """

    def __init__(self, query: str, redactor: Redactor, files: BodyFiles, deadline: float) -> None:
        self.words = [fold_text(phrase or word) for phrase, word in _WORDS.findall(query)]
        self._redactor = redactor
        self._files = files
        self._deadline = deadline

    def scan(self, messages: Sequence[tuple[MessageRow, MessageTexts | None]]) -> list[Scanned]:
        """Searches the bodies of these messages until the deadline, but always the first one. Blocks."""
        results = []
        for row, texts in messages:
            text = None if texts is None else self._read(row, texts)
            results.append(Scanned(row, text and self._find(_ESCAPES.sub(_unescape, text))))
            if monotonic() >= self._deadline:
                break
        return results

    def _read(self, row: MessageRow, texts: MessageTexts) -> str | None:
        if row.size > MAX_BODY_BYTES:
            return None
        try:
            body = self._files.read_beginning(texts.body_file, MAX_BODY_BYTES) if texts.body_file else texts.body
        except StoreError, BodyDamaged:
            return None
        return self._redactor.redact_received(
            Received(
                route=row.route, body=body, size=row.size, media=texts.media, headers=texts.headers, source=texts.source
            )
        )

    def _find(self, text: str) -> str:
        folded = fold_text(text)
        if not all(word in folded for word in self.words):
            return ""
        return " ".join(cut_excerpt(text, folded.find(self.words[0]), len(self.words[0])).split())


def _unescape(found: re.Match[str]) -> str:
    """Decodes an escape of JSON or XML. Half of a surrogate pair becomes "?"."""
    text: str = html.unescape(found[0]) if found[0][0] == "&" else json.loads(f'"{found[0]}"')
    return text.encode("utf-8", "replace").decode()


def cut_excerpt(text: str, at: int, length: int) -> str:
    """A part of a text with some characters on each side."""
    start = max(at - _CONTEXT_CHARS, 0)
    end = at + length + _CONTEXT_CHARS
    return f"{'...' if start else ''}{text[start:end]}{'...' if end < len(text) else ''}"


class Match(MessageJson):
    """A message that a search has found, with an excerpt of the matching text."""

    file: str
    position: str
    exact: bool
    overall: NotRequired[str]
    """The worst state of the message, its deliveries, and all messages that were made of it."""
    match: Excerpt | None


class Hit(Match):
    """A message in a search result, with the state of its delivery at each target."""

    targets: Mapping[TargetName, str]


class SearchPage(TypedDict):
    found: list[Hit]
    incomplete: bool
    before: str | None
    limit: int
    unsearched: NotRequired[int]
    held_incomplete: NotRequired[bool]


class SearchResult(SearchPage):
    by_key: bool


def merge_searches(responses: Sequence[MemberResponse]) -> Sequence[MemberResponse]:
    """Joins the pages of several members into one."""
    pages = [item.answer for item in responses if item.status == 200]
    failed = [item for item in responses if item.status != 200]
    return [MemberResponse("", 200, _join_pages(pages)), *failed] if len(pages) > 1 else responses


@get("/search", payloads="partly", payload_field="match", merge=merge_searches, scope=scopes.SEE_SELECTION)
async def search_messages(control: ControlBus, request: SearchRequest) -> SearchResult:
    """Finds messages by id, business key, file name, reason, words in the body, route, target, state and time.

    `q` is an id, a part of one, or a business key. Where it is none, it is the beginning of a key, or a part of a file
    name, of a reason or of the answer to a failed attempt; in double quotes it is no key. With `bodies` it has words of
    the body. `incomplete` says that time ran out; `before` is the parameter for the next page; `unsearched` counts the
    bodies that could not be read. A text that is no key is also looked for in the bodies of held messages;
    `held_incomplete` says that time ran out there. The messages whose whole `once` key is `q` are found beside all
    these.
    """
    search = await _parse_filters(control, request)
    limit = parse_limit(request, PAGE_SIZE)
    query = _parse_query(request)
    redactor = await control.redactor(request, "search")
    if request.get("bodies"):
        if request.get("withhold"):
            raise Forbidden("a search in bodies needs the right to see payloads")
        if not _WORDS.search(query) or not search.route or search.since is None:
            raise BadRequest("a search in bodies needs words, a route, and a time since which to search")
        return {**await _collect_bodies(control, search, query, limit, redactor), "by_key": False}
    is_quoted = len(query) > 2 and query[0] == query[-1] == '"'
    if query and not is_quoted:
        search = replace(search, once_keys=await find_once_keys(control, query, redactor))
        named = await name_in_search(control, search, query, redactor)
        if named.is_by_name:
            response = await _collect(control, named, limit, redactor)
            if response["found"] or response["incomplete"] or await _is_past_last_page(control, named):
                return {**response, "by_key": True}
        search = replace(search, key_starts=await find_key_starts(control, query, redactor))
    text = query[1:-1] if is_quoted else query
    result: SearchResult = {**await _collect(control, replace(search, text=text), limit, redactor), "by_key": False}
    words = without_key_name(control, query)
    names_file = any(hit["exact"] and not _is_by_once_key(hit) for hit in result["found"])
    if request.get("withhold") or not _WORDS.search(words) or names_file:
        return result
    held = await _collect_bodies(
        control, replace(search, key_starts=(), once_keys={}, is_held=True), words, limit, redactor
    )
    return _with_held(result, held)


def _is_by_once_key(hit: Match) -> bool:
    return hit["match"] is not None and hit["match"]["in"] == _ONCE_KEY


def _with_held(result: SearchResult, held: SearchPage) -> SearchResult:
    """Adds the held messages whose bodies match to a search result, because they may have failed before they got their
    keys. Where time ran out among them, the other hits stay on the page.
    """
    known = {hit["id"] for hit in result["found"]}
    page = {
        **result,
        "found": [hit for hit in held["found"] if hit["id"] not in known],
        "before": None if held["incomplete"] else held["before"],
        "unsearched": held["unsearched"],
        "held_incomplete": held["incomplete"],
    }
    return cast(SearchResult, _join_pages([result, page]))


async def _parse_filters(control: ControlBus, request: SearchRequest) -> Search:
    route = request.get("route", "")
    target = request.get("target", "")
    state = request.get("state", "")
    await control.check_known("route", route)
    await control.check_known("target", target)
    if state:
        check_name("state", state, SEARCH_STATES)
    since = parse_past_time(request.get("since"))
    until = parse_past_time(request.get("until"))
    if since is not None and until is not None and since >= until:
        raise BadRequest("since must be before until. A date means the beginning of that day")
    before = _parse_position(request.get("before", ""))
    routes = parse_only_routes(request)
    return Search(route=route, routes=routes, target=target, state=state, since=since, until=until, before=before)


def _parse_query(request: SearchRequest) -> str:
    query = request.get("q", "").translate(_INVISIBLE).strip()
    if len(query) > MAX_QUERY_CHARS:
        raise BadRequest(f"the text of a search has at most {MAX_QUERY_CHARS} characters")
    return query


def _format_position(row: MessageRow) -> str:
    return f"{row.accepted_at!r}-{row.row}"


def _parse_position(text: str) -> Position | None:
    found = _POSITION.fullmatch(text)
    if text and found is None:
        raise BadRequest("before must be a value from a response")
    return None if found is None else (float(found[1]), int(found[2]))


async def _is_past_last_page(control: ControlBus, search: Search) -> bool:
    """Whether earlier pages had messages with this key: the next page must not turn into a search for text."""
    if search.before is None:
        return False
    return bool((await control.query(message_search.find_messages, replace(search, before=None), 1, TIME_LIMIT_S)).rows)


async def _collect(control: ControlBus, search: Search, limit: int, redactor: Redactor) -> SearchPage:
    """Collects one page of the messages that a search finds.

    It reads one more row, to find out whether there is a next page.
    """
    deadline = monotonic() + TIME_LIMIT_S
    hits: list[Hit] = []
    while True:
        batch = await control.query(message_search.find_messages, search, limit + 1, deadline - monotonic())
        texts = await control.query(message_search.read_texts, [row.row for row in batch.rows])
        for row in batch.rows:
            if row.row in texts and len(hits) <= limit:
                hit = await _describe(control, search, row, texts[row.row], redactor)
                hits += [] if hit is None else [{**hit, "targets": batch.targets.get(row.row, {})}]
        if len(hits) > limit:
            return {"found": hits[:limit], "incomplete": False, "before": hits[limit - 1]["position"], "limit": limit}
        if batch.timed_out or len(batch.rows) <= limit or monotonic() >= deadline:
            incomplete = batch.timed_out or len(batch.rows) > limit
            return {"found": hits, "incomplete": incomplete, "before": None, "limit": limit}
        search = replace(search, before=(batch.rows[-1].accepted_at, batch.rows[-1].row))


async def _collect_bodies(
    control: ControlBus, search: Search, query: str, limit: int, redactor: Redactor
) -> SearchPage:
    """One page of messages with the words in their bodies. When time runs out, `before` says where to go on."""
    deadline = monotonic() + TIME_LIMIT_S
    scanner = BodyScanner(query, redactor, control.access.bodies, deadline)
    hits: list[Hit] = []
    page: SearchPage = {"found": hits, "incomplete": False, "before": None, "limit": limit, "unsearched": 0}
    while True:
        batch = await control.query(message_search.find_messages, search, _BODIES_OF_BATCH, TIME_LIMIT_S)
        texts = await control.query(message_search.read_texts, [row.row for row in batch.rows])
        scanned = await asyncio.to_thread(scanner.scan, [(row, texts.get(row.row)) for row in batch.rows])
        for item in scanned:
            page["unsearched"] += item.excerpt is None
            if item.excerpt and len(hits) == limit:
                return {**page, "before": hits[-1]["position"]}
            if not item.excerpt:
                continue
            hit = await _describe(control, search, item.row, texts[item.row.row], redactor)
            if hit:
                match: Excerpt = {"in": "body", "text": item.excerpt}
                hits.append({**hit, "match": match, "targets": batch.targets.get(item.row.row, {})})
        if len(scanned) == len(batch.rows) < _BODIES_OF_BATCH:
            return {**page, "incomplete": batch.timed_out}
        last = scanned[-1].row
        if monotonic() >= deadline:
            return {**page, "incomplete": True, "before": _format_position(last)}
        search = replace(search, before=(last.accepted_at, last.row))


async def _describe(
    control: ControlBus, search: Search, row: MessageRow, texts: MessageTexts, redactor: Redactor
) -> Match | None:
    """Builds the search hit for a message, with an excerpt of the matching text. Returns None when only hidden text
    matches.
    """
    name = received_name(texts.source)
    texts = _with_written_targets(texts, control.names)
    if control.config.hidden_fields and (name or row.reason or texts.reasons or search.text):
        body = await control.access.read_shown(texts.body, texts.body_file)
        received = Received(route=row.route, body=body, size=row.size, media=texts.media, source=texts.source)
        redactor = await redactor.with_message(received)
    hit: Match = {
        **message_json(row, redactor),
        "file": redactor.redact_file_name(name),
        "position": _format_position(row),
        "exact": search.is_by_name,
        "overall": await read_overall_state(control, row),
        "match": None,
    }
    if not row.reason:
        hit["reason"] = "; ".join(f"{to}: {redactor.redact_text(why)}" for to, why in texts.reasons)
        hit["trouble"] = "; ".join(f"{to}: {trouble.describe() or NO_RIGHT}" for to, trouble in texts.troubles)
    if isinstance(redactor, WithholdingRedactor):
        hit["trouble"] = hide_unknown_keys(hit["trouble"], await read_known_names(control.config))
    for uid, key in search.once_keys.items():
        is_named_otherwise = search.is_by_name and key in row.keys.values()
        if (uid == row.uid or uid in row.reason) and not is_named_otherwise:
            shown = redactor.redact_once_key(row.route, row.made, key)
            text = f"{shown}: {hit['reason']}" if hit["reason"] else shown
            return {**hit, "exact": True, "match": {"in": _ONCE_KEY, "text": text}}
    if not search.text:
        return hit
    wanted = fold_text(search.text)
    for place, text in _shown_texts(hit, texts, redactor):
        if (at := fold_text(text).find(wanted)) >= 0:
            is_exact = place == "file" and wanted in (fold_text(text), fold_text(text).rpartition("/")[2])
            return {**hit, "exact": is_exact, "match": {"in": place, "text": cut_excerpt(text, at, len(wanted))}}
    return hit if shows_key_start(search.key_starts, row.keys, hit["keys"]) else None


def _with_written_targets(texts: MessageTexts, names: Names) -> MessageTexts:
    reasons = [(names.shown("target", target), reason) for target, reason in texts.reasons]
    attempts = [(names.shown("target", target), code, text, answer) for target, code, text, answer in texts.attempts]
    troubles = [(names.shown("target", target), trouble) for target, trouble in texts.troubles]
    return replace(texts, reasons=reasons, troubles=troubles, attempts=attempts)


def _shown_texts(hit: Match, texts: MessageTexts, redactor: Redactor) -> Iterator[tuple[str, str]]:
    yield "file", hit["file"]
    if isinstance(redactor, WithholdingRedactor):
        yield "reason", hit["trouble"]
        yield from (("attempt", f"{target}: {describe_code(code)}") for target, code, _, _ in texts.attempts)
        return
    yield "reason", hit["reason"]
    for target, reason in texts.reasons:
        yield "reason", f"{target}: {redactor.redact_text(reason)}"
    for target, code, text, answer in texts.attempts:
        yield "attempt", f"{target}: {code} {redactor.redact_text(text)}"
        if redactor.knows_hidden_values:
            yield "answer", f"{target}: {redactor.redact_answer(answer)}"
    yield "reason", hit["trouble"]


def _join_pages(responses: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Joins the search results of several workers or nodes into one page.

    Where one member knows the key, the text matches of the others are left out.
    """
    by_key = any(item["by_key"] for item in responses)
    pages = [item for item in responses if item["by_key"] == by_key]
    limit = responses[0]["limit"]
    # The page ends where the first member has stopped reading: the next one begins there for all.
    end = max((item["before"] for item in pages if item["before"]), key=_rank, default=None)
    hits = [row for item in responses for row in item["found"] if item["by_key"] == by_key or _is_by_once_key(row)]
    rows = [row for row in hits if end is None or _rank(row["position"]) >= _rank(end)]
    rows.sort(key=lambda row: _rank(row["position"]), reverse=True)
    withheld = [item[WITHHELD] for item in pages if WITHHELD in item]
    unsearched = [item["unsearched"] for item in pages if "unsearched" in item]
    return {
        "found": rows[:limit],
        "incomplete": any(item["incomplete"] for item in pages),
        "before": rows[limit - 1]["position"] if len(rows) > limit else end,
        "limit": limit,
        "by_key": by_key,
        **({"unsearched": sum(unsearched)} if unsearched else {}),
        **({"held_incomplete": True} if any(item.get("held_incomplete") for item in pages) else {}),
        **({WITHHELD: all(withheld)} if withheld else {}),
    }


def _rank(position: str) -> list[float]:
    return [float(number) for number in position.split("-")]
