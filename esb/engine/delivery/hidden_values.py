"""Finds the hidden values that the error of a target may repeat.

They are read from the message as it came in: a step may have renamed them, and a body may be too large for the memory
of a lane.
"""

import asyncio
import sqlite3
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from msgspec import Struct

from esb.config.ways import BY_STEPS
from esb.engine.routing.compiled_route import CompiledRoute, CompiledStep, all_steps
from esb.engine.routing.masked_text import may_have_renamed_values
from esb.engine.routing.planner import Planner
from esb.engine.store.journeys import read_journey
from esb.engine.store.records import StoredDelivery
from esb.engine.store.store import Store
from esb.errors import PLUGIN_ERRORS, DecodeError, DeliveryError, Rejected, StoreError, Unavailable
from esb.message.delivery_marks import planned_values
from esb.message.masking import MAX_SEARCHED_BYTES, Mask, searchable_text
from esb.message.refusal_words import format_words, plain_text
from esb.redaction import hide_quoted


def may_repeat_values(delivery: StoredDelivery, error: BaseException) -> bool:
    """Whether an error may contain values of the delivery.

    False for an unreachable target, whose error is frequent and has nothing of the message.
    """
    if not isinstance(error, Unavailable) or error.evidence:
        return True
    text = str(error)
    return hide_quoted(text) != text or any(value in text for value in delivery.values.values())


def has_answer(error: object) -> bool:
    """Whether an error has text from the target's response that can be quoted in the reason of a dead letter."""
    return isinstance(error, (Rejected, Unavailable)) and bool(error.evidence) and error.words != ""


def masked_words(error: DeliveryError, mask: Mask, without_secrets: Callable[[str], str]) -> str:
    """Returns the target's words without hidden values, for the end of a dead letter's reason.

    The answer is masked while it has the names of its fields, and again before it is cut.
    """
    answer = without_secrets(searchable_text(error.evidence[:8192]))
    words = " ".join(error.words.split()) if error.words else plain_text(mask.body(answer))
    words = mask.with_values_of(answer).text(without_secrets(words))
    return mask.values(format_words(words, is_named=bool(error.words)))


def with_deliveries(mask: Mask, rows: Sequence[StoredDelivery]) -> Mask:
    """Extends a mask by the hidden values that these deliveries have in memory."""
    mask = mask.with_values_of(*(part for row in rows for part in (row.content, row.headers)))
    for row in rows:
        if row.values:
            mask = mask.with_placeholders(planned_values(row.values), row.route)
    return mask


def without_ancestor(mask: Mask, rows: Sequence[StoredDelivery]) -> Mask:
    """Extends a mask for deliveries whose message cannot be searched.

    If the configuration hides fields, any quoted text, placeholder or value of their content counts as hidden.
    """
    if not mask.has_fields:
        return mask
    mask = mask.with_all_values_of(*(row.content for row in rows if row.content))
    for row in rows:
        mask = mask.with_placeholders(planned_values(row.values), all_hidden=True)
    return mask.with_quoted_hidden()


class Searched(Struct, frozen=True, kw_only=True):
    """A message that is searched for hidden values, as it came in.

    `root` is the id of the first message, if it was made of another one.
    """

    route: str
    made: str
    root: str | None
    headers: Mapping[str, str]
    source: Mapping[str, Any]
    body: bytes | None
    body_file: str | None = None


@dataclass(eq=False, repr=False)
class HiddenValues:
    """Searches messages for the values of hidden fields."""

    _store: Store
    mask: Callable[[], Mask | None]
    """Returns the mask of the running configuration; None when that hides no field."""
    _planner: Callable[[str], Planner | None]
    """Returns the planner of a route."""

    async def read(self, mask: Mask, rows: Sequence[StoredDelivery]) -> Mask:
        """Extends a mask by the hidden values of the messages of these deliveries, and of their large bodies."""
        with suppress(StoreError, DecodeError):
            uids = {row.uid for row in rows}
            messages = await self._find(uids, rows)
            roots = {message.root for message in messages if message.root and self._needs_root(message)} - uids
            if roots:
                messages += await self._find(roots, rows)
            if len(messages) == len(uids) + len(roots) and all(row.size <= MAX_SEARCHED_BYTES for row in rows):
                files = {row.body_file for row in rows if row.content is None and row.body_file}
                return await asyncio.to_thread(self._search, mask, messages, files)
        return without_ancestor(mask, rows)

    async def _find(self, uids: set[str], rows: Sequence[StoredDelivery]) -> list[Searched]:
        """Returns the messages with these ids that can be searched: from the requests in memory, or from the store."""
        unsaved = _find_unsaved(rows)
        stored = uids - unsaved.keys()
        found = await self._store.query(_read_searchable, stored) if stored else []
        return found + [unsaved[uid] for uid in uids - stored]

    def _needs_root(self, message: Searched) -> bool:
        """Whether the original message must be searched too, because its hidden fields may have been renamed."""
        planner = self._planner(message.route)
        return may_have_renamed_values(message.made, None if planner is None else planner.route.spec)

    def _search(self, mask: Mask, messages: Sequence[Searched], files: set[str]) -> Mask:
        """Extends a mask by the hidden values of messages and of further body files. Runs in a thread."""
        further_files = files - {message.body_file for message in messages}
        contents: list[Any] = [self._store.bodies.read(name) for name in further_files]
        for message in messages:
            body = message.body if message.body_file is None else self._store.bodies.read(message.body_file)
            contents += [self._decode(message, body or b""), message.headers]
            mask = mask.with_values_of(source=message.source)
        return mask.with_values_of(*contents)

    def _decode(self, message: Searched, body: bytes) -> Any:
        """Decodes a body for the search, by the first read of its route. Raises DecodeError.

        JSON, XML, and a body that no step reads are returned as bytes.
        """
        planner = self._planner(message.route)
        steps = [] if planner is None else _list_reading_steps(planner.route)
        reads = [step for step in steps if step.effect.body == "read"]
        try:
            if message.made not in ("part", "gathered"):
                for step in steps:
                    if step.effect.body == "unwrapped":
                        body = _unwrap(step, body)
            if not reads or body.lstrip()[:1] in (b"{", b"[", b"<"):
                return body
            codec = reads[0].step.codec
            decode = codec.decode_part if message.made == "part" else codec.decode
            return decode(body).tree
        except PLUGIN_ERRORS as error:
            raise DecodeError("the stored body cannot be read") from error


def _list_reading_steps(route: CompiledRoute) -> list[CompiledStep]:
    """The steps that may read a stored body.

    Steps of asked and tapped targets count only where no other reads or decrypts: no body can be decrypted twice."""
    steps = list(all_steps(route, without=BY_STEPS))
    return steps if any(step.effect.body in ("read", "unwrapped") for step in steps) else list(all_steps(route))


def _unwrap(step: CompiledStep, body: bytes) -> bytes:
    """The content of an encrypted body. Raises the errors of the step, and DecodeError."""
    content = bytearray()
    for chunk in step.step.unwrap([body]):
        content += chunk
        if len(content) > MAX_SEARCHED_BYTES:
            raise DecodeError("the content is too large to search")
    return bytes(content)


def _find_unsaved(rows: Sequence[StoredDelivery]) -> dict[str, Searched]:
    """Returns the messages in memory that these deliveries come from, by their ids, unless they are too large."""
    found = {}
    for row in rows:
        for new in row.unsaved_ancestors:
            if new.body.size <= MAX_SEARCHED_BYTES:
                root = None if new.made == "source" else row.unsaved_ancestors[-1].uid
                found[new.uid] = Searched(
                    route=new.route,
                    made=new.made,
                    root=root,
                    headers=new.headers,
                    source=new.source,
                    body=new.body.data,
                )
    return found


def _read_searchable(db: sqlite3.Connection, uids: set[str]) -> list[Searched]:
    """Reads the messages whose bodies can be searched.

    Leaves out a message of another node, one that is not saved yet, and one whose body is pruned or too large.
    """
    searchable = []
    for uid in uids:
        journey = read_journey(db, uid)
        if journey is None:
            continue
        has_body = journey.body is not None or journey.body_file
        if has_body and journey.message.size <= MAX_SEARCHED_BYTES:
            message = Searched(
                route=journey.message.route,
                made=journey.message.made,
                root=journey.root,
                headers=journey.headers,
                source=journey.source,
                body=journey.body,
                body_file=journey.body_file,
            )
            searchable.append(message)
    return searchable
