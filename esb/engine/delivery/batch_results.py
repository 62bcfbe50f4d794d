"""Finds the result of each delivery in the response to a batch. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from esb.config.model import BatchSpec
from esb.engine.delivery.grouping import Batch
from esb.engine.delivery.outcomes import RefusedInBatch
from esb.engine.delivery.sender import Result
from esb.engine.routing.component_services import BusServices
from esb.errors import ExpressionError, MaybeSent, Rejected
from esb.message.bulk_items import bulk_error
from esb.message.diff import answer_reader
from esb.message.guesses import note_guess
from esb.message.message import Delivery
from esb.message.value_rules import has_no_value, keys_of
from esb.plugin.compiled import Program
from esb.plugin.targets import Receipt, Reply

_INDEXED_LIST: Final = re.compile(r"""\breply(?:\.\w+|\[(?:\d+|"[^"]*"|'[^']*')\])*(?=\[ ?i ?\])""")
"""The list in which `each` looks for the position of a delivery."""


class Unassigned(Struct, frozen=True):
    """A delivery without a result. `is_absent`: the response is in order, and does not mention its key."""

    reason: str
    is_absent: bool = False


class _Unreadable(Exception):
    """No result of the response can be given to a delivery."""


class BatchResults:
    """Reads the result of each delivery from the response to a batch. Without `results` and `each` all deliveries have
    the result of the batch."""

    def __init__(self, spec: BatchSpec, services: BusServices) -> None:
        def compiled(text: str | None) -> Program | None:
            return None if text is None else services.expression(text)

        self._each, self._results = compiled(spec.each), compiled(spec.results)
        self._item_key, self._result_key = compiled(spec.item_key), compiled(spec.result_key)
        indexed = None if spec.results else _INDEXED_LIST.search(spec.each or "")
        self._indexed = compiled(indexed and indexed[0])
        self._read = answer_reader(services.codec)
        self._encode: Callable[[Any], bytes] = services.codec("json", {}).encode
        self._format = services.format
        self._is_bulk = spec.form == "bulk"

    async def of(self, batch: Batch, deliveries: Sequence[Delivery], receipt: Receipt | None) -> Sequence[Result]:
        """The result of each delivery. Raises MaybeSent when the target has taken the batch, and its response does not
        tell which result belongs to which delivery."""
        name = f"{len(batch.rows)} in batch {batch.id}"
        note = name if receipt is None else f"{name}: {receipt.note[:200]}"
        accepted = Receipt(note=note if is_of_one_route(batch) else name)
        if self._each is None and self._results is None:
            return [accepted] * len(batch.rows)
        reply = None if receipt is None else receipt.reply
        scope = {} if reply is None else {"status": reply.status, "reply": self._read(reply.body, reply.media_type)}
        try:
            if self._results is None:
                self._check_indexed_list(scope, len(batch.rows))
                return [self._decide({**scope, "i": at}, accepted, note, batch) for at in range(len(batch.rows))]
            if reply is None:
                raise _Unreadable("there is no response, or it is longer than max_reply")
            found = await self._assign(self._results, scope, reply, deliveries)
        except _Unreadable as error:
            if any(row.is_request for row in batch.rows):  # a step waits, and nobody would release a parked request
                return [RefusedInBatch(f"{error}, for {note}", batch.id, code="D540") for _ in batch.rows]
            evidence = b"" if reply is None else reply.body[:4096]
            raise MaybeSent(f"{error}, for {name}", evidence=evidence, code="D540", is_answered=True) from None
        return [self._own({**scope, "i": at}, result, name, batch) for at, result in enumerate(found)]

    def _check_indexed_list(self, scope: Mapping[str, Any], count: int) -> None:
        """Raises _Unreadable when `each` reads by position in a list of another length, or would judge a refusal that
        the target's `ok` has let through by neither its status nor such a list."""
        assert self._each is not None
        try:
            length = None if self._indexed is None else len(_as_list(self._indexed.evaluate(scope)))
        except ExpressionError:
            length = None  # `each` decides what an absent list means
        if length != count and scope.get("status", 0) >= 300 and not self._each.reads("status"):
            note_guess("each applies only to 2xx", "let it read status", self._each.text, is_information=True)
            raise _Unreadable(f"answered {scope['status']}, and `each` does not read the status")
        if length not in (None, count):
            if self._format.applies("number of results"):
                raise _Unreadable(f"the response has {length} results")
            self._format.note("number of results", self._each.text)

    async def _assign(
        self, results: Program, scope: Mapping[str, Any], reply: Reply, deliveries: Sequence[Delivery]
    ) -> Sequence[Any]:
        """The result of each delivery, or Unassigned. Raises _Unreadable."""
        try:
            found = results.evaluate(scope)
        except ExpressionError as error:
            raise _Unreadable(f"`results` cannot be read: {error}") from None
        if self._item_key is None:
            if len(listed := _as_list(found)) != len(deliveries):
                raise _Unreadable(f"the response has {len(listed)} results")
            return listed
        items = [self._read(await delivery.body(), delivery.media_type) for delivery in deliveries]
        named = self._with_keys(found)
        keys = keys_of([*(_key(self._item_key, {"item": item}) for item in items), *(key for key, _ in named)])
        results_by_key = [(key, result) for key, (_, result) in zip(keys[len(items) :], named, strict=True)]
        return assign_by_key(keys[: len(items)], results_by_key, further=reply.further)

    def _with_keys(self, found: Any) -> list[tuple[Any, Any]]:
        """Each result with the value of its key. Without `result_key` these are the names of an object's fields."""
        if self._result_key is not None:
            return [(_key(self._result_key, {"result": result}), result) for result in _as_list(found)]
        if not isinstance(found, Mapping):
            raise _Unreadable("`results` is no object with a field for each key; write result_key")
        return list(found.items())

    def _own(self, scope: Mapping[str, Any], result: Any, name: str, batch: Batch) -> Result:
        """The outcome of one delivery, with its own result as the response. A step gets "not found" for none."""
        is_request = batch.rows[scope["i"]].is_request
        if isinstance(result, Unassigned):
            if is_request and result.is_absent:
                return Receipt(note=f"{name}: {result.reason}", reply=Reply(status=404))
            return RefusedInBatch(f"{result.reason}, for place {scope['i']} of {name}", batch.id)
        if self._is_bulk and (error := bulk_error(batch.rows[scope["i"]].id, result)) is not None:
            return RefusedInBatch(str(error), batch.id) if isinstance(error, Rejected) else error
        body = self._encode(result)
        note = f"{name}: {body[:400].decode('utf-8', 'replace')}"
        reply = Reply(status=404 if result is None else scope["status"], body=body)
        if result is None and not is_request:
            return RefusedInBatch(f"the result is null, for place {scope['i']} of {name}", batch.id)
        accepted = Receipt(note=note, reply=reply)
        return accepted if result is None else self._decide({**scope, "result": result}, accepted, note, batch)

    def _decide(self, scope: Mapping[str, Any], accepted: Receipt, note: str, batch: Batch) -> Result:
        """Applies `each`. A refusal always has the beginning of the response, which explains it."""
        try:
            reason = "" if self._each is None or self._each.evaluate(scope) is True else "`each` is false"
        except ExpressionError as error:
            reason = f"`each` cannot be decided: {error}"
        return RefusedInBatch(f"{reason} for place {scope['i']} of {note}", batch.id) if reason else accepted


def assign_by_key(keys: Sequence[str], results: Sequence[tuple[str, Any]], *, further: str) -> list[Any]:
    """The result for each key, or Unassigned. A result that nobody asked for may be a missing one in another spelling,
    and a `further` page may have it, so then no key counts as absent."""
    by_key: dict[str, Any] = {}
    for key, result in results:
        if by_key.setdefault(key, result) != result:
            by_key[key] = Unassigned("the response has different results for its key")
    if further:
        missing = Unassigned(f"the response has no result for its key, but a further page ({further})")
    elif by_key.keys() - {*filter(None, keys)}:
        missing = Unassigned("the response has no result for its key, but one for a key that was not sent")
    else:
        missing = Unassigned("the response has no result for its key", is_absent=True)
    return [by_key.get(key, missing) if key else Unassigned("`item_key` has no value") for key in keys]


def is_of_one_route(batch: Batch) -> bool:
    """Whether the members may keep the response. A user may have the right to see only one route's payloads."""
    return len({row.route for row in batch.rows}) == 1


def _key(program: Program, scope: Mapping[str, Any]) -> Any:
    try:
        return program.evaluate(scope)
    except ExpressionError:
        return ""


def _as_list(value: Any) -> Sequence[Any]:
    """XML has no difference between an element and a list of one."""
    return value if isinstance(value, list) else [] if has_no_value(value) else [value]
