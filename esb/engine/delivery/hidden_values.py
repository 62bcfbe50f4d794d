"""Finds the hidden values that the error of a target may repeat. They are those of the message as it came in: a step
may have renamed them, and a body may be too large for the memory of a lane."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from esb.config.ways import BY_STEPS
from esb.engine.routing.compiled_route import CompiledRoute, CompiledStep, all_steps
from esb.engine.routing.masked_text import may_have_renamed_values
from esb.engine.routing.planner import Planner
from esb.engine.routing.step_runner import PLUGIN_ERRORS
from esb.engine.store.journeys import Journey, read_journey
from esb.engine.store.records import StoredDelivery
from esb.engine.store.store import Store
from esb.errors import DecodeError, DeliveryError, Rejected, StoreError, Unavailable
from esb.message.delivery_marks import planned_values
from esb.message.masking import MAX_SEARCHED_BYTES, Mask, searchable_text
from esb.message.refusal_words import format_words, plain_text
from esb.redaction import hide_quoted


def may_repeat_values(row: StoredDelivery, error: BaseException) -> bool:
    """False for an unreachable target, whose error is frequent and has nothing of the message."""
    if not isinstance(error, Unavailable) or error.evidence:
        return True
    text = str(error)
    return hide_quoted(text) != text or any(value in text for value in row.values.values())


def has_answer(error: object) -> bool:
    """Whether the target has answered with a failure whose words the reason of a dead letter gets."""
    return isinstance(error, (Rejected, Unavailable)) and bool(error.evidence) and error.words != ""


def masked_words(error: DeliveryError, mask: Mask, without_secrets: Callable[[str], str]) -> str:
    """The end of a dead letter's reason. The answer is masked while it has the names of its fields, and again before
    it is cut."""
    answer = without_secrets(searchable_text(error.evidence[:8192]))
    words = " ".join(error.words.split()) if error.words else plain_text(mask.body(answer))
    words = mask.with_values_of(answer).text(without_secrets(words))
    return mask.values(format_words(words, is_named=bool(error.words)))


def with_deliveries(mask: Mask, rows: Sequence[StoredDelivery]) -> Mask:
    """A mask that knows the hidden values which deliveries have in memory."""
    mask = mask.with_values_of(*(part for row in rows for part in (row.content, row.headers)))
    for row in rows:
        mask = mask.with_placeholders(planned_values(row.values)) if row.values else mask
    return mask


def without_origin(mask: Mask, rows: Sequence[StoredDelivery]) -> Mask:
    """The mask for deliveries whose message cannot be searched: any quoted text, placeholder or value of their
    content may be hidden, if the configuration hides fields."""
    if not mask.has_fields:
        return mask
    mask = mask.with_all_values_of(*(row.content for row in rows if row.content))
    for row in rows:
        mask = mask.with_placeholders(planned_values(row.values), all_hidden=True)
    return mask.with_quoted_hidden()


@dataclass(eq=False, repr=False)
class HiddenValues:
    """`mask` returns the mask of the running configuration, None when that hides no field. `planner` returns the
    planner of a route."""

    _store: Store
    mask: Callable[[], Mask | None]
    _planner: Callable[[str], Planner | None]

    async def read(self, mask: Mask, rows: Sequence[StoredDelivery]) -> Mask:
        """A mask that knows the hidden values of the messages of these deliveries, and of their large bodies."""
        with suppress(StoreError, DecodeError):
            uids = {row.uid for row in rows}
            messages = await self._store.query(_read_searchable, uids)
            if roots := {item.root for item in messages if item.root and self._needs_root(item)} - uids:
                messages += await self._store.query(_read_searchable, roots)
            if len(messages) == len(uids) + len(roots) and all(row.size <= MAX_SEARCHED_BYTES for row in rows):
                files = {row.body_file for row in rows if row.content is None and row.body_file}
                return await asyncio.to_thread(self._search, mask, messages, files)
        return without_origin(mask, rows)

    def _needs_root(self, item: Journey) -> bool:
        planner = self._planner(item.message.route)
        return may_have_renamed_values(item.message.made, None if planner is None else planner.route.spec)

    def _search(self, mask: Mask, messages: Sequence[Journey], files: set[str]) -> Mask:
        contents: list[Any] = [self._store.bodies.read(name) for name in files - {item.body_file for item in messages}]
        for item in messages:
            body = item.body if item.body_file is None else self._store.bodies.read(item.body_file)
            contents += [self._decode(item, body or b""), item.headers]
            mask = mask.with_values_of(source=item.source)
        return mask.with_values_of(*contents)

    def _decode(self, item: Journey, body: bytes) -> Any:
        """The tree of a body, by the first read of its route; the bytes of JSON and XML, or without a read. Raises
        DecodeError."""
        planner = self._planner(item.message.route)
        steps = [] if planner is None else _list_reading_steps(planner.route)
        reads = [step for step in steps if step.effect.body == "read"]
        try:
            for step in steps if item.message.made not in ("part", "gathered") else ():
                body = _unwrap(step, body) if step.effect.body == "unwrapped" else body
            if not reads or body.lstrip()[:1] in (b"{", b"[", b"<"):
                return body
            codec = reads[0].step.codec
            return (codec.decode_part if item.message.made == "part" else codec.decode)(body).tree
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


def _read_searchable(db: sqlite3.Connection, uids: set[str]) -> list[Journey]:
    """Leaves out a message of another node, one that is not saved yet, and one whose body is pruned or too large."""
    found = [item for uid in uids if (item := read_journey(db, uid)) is not None]
    return [
        item for item in found if (item.body is not None or item.body_file) and item.message.size <= MAX_SEARCHED_BYTES
    ]
