"""Caches the plans and trees of waiting messages, so that their steps need not run again after the commit.

Each entry has the inputs for which it is valid, and an estimate of its memory."""

from collections.abc import Iterable
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from esb.engine.routing.compiled_route import CompiledRoute, all_steps
from esb.engine.routing.plan_record import Unplanned
from esb.engine.routing.purpose import PURPOSE
from esb.engine.store.kept_work import MAX_BYTES, Kept, KeptWork
from esb.engine.store.outbox.facts import PLAN_IN_TURN, Stage
from esb.engine.store.records import NewMessage
from esb.engine.store.sqlite.body_files import MAX_INLINE_BYTES
from esb.engine.store.staged.stages import OpenMessage, as_stored
from esb.message.caller_rules import CALLER_HEADER, ONLY_READS
from esb.message.message import Decoded, Message
from esb.message.trees.tree import copy_tree

_FROM_BYTES: Final = ("source", "route")
"""The kinds of messages whose planning begins with nothing but their row."""
_RECORD_BYTES: Final = 500
_BYTES_BY_SIGN: Final = frozendict({b"{": 190, b"[": 90, b",": 110})
"""The memory of a map, a list and a value, by their signs in JSON. A walk through a tree takes ten times as long."""
_DOCUMENT_PER_TREE: Final = 2
_DOCUMENT_PER_BYTE: Final = 8
"""The `memory` of a codec cannot be measured. These factors cover the largest one, a parsed XML document."""

_to_json = msgspec.json.Encoder(enc_hook=repr).encode


class WorkKeeper:
    """Caches the plans and parsed trees of one route's waiting messages, so that their steps need not run again.

    With `sees_outside` its messages pass a step that may read the results of earlier messages, so that work from before
    a turn is of no use.
    """

    def __init__(self, route: CompiledRoute, cache: KeptWork, *, sees_outside: bool) -> None:
        self._sees_outside = sees_outside
        self._cache = cache
        self._has_foreign_steps = any(step.foreign for step in all_steps(route))

    def with_work(self, pending: Unplanned, record: NewMessage) -> NewMessage:
        """Returns the record of a message that will wait in the store, with a cache entry for its plan or its parsed
        body. So its steps need not run again after the commit.
        """
        if not PURPOSE.get().counts or (pending.key is not None and pending.context.decisions.doubts):
            return record  # a notice from before `once` gets the id of its message only when the steps run again
        if record.turn is not None and self._sees_outside:
            return record
        if record.waits_with_plan and record.made in (*_FROM_BYTES, "part"):
            row = replace(as_stored(record, None), stage=PLAN_IN_TURN)
            entry = self._cache.reserve(replace(record, turn=None), inputs_of(row), _plan_bytes(record))
            return replace(record, kept=entry)
        if Stage.parse(record.stage).kind != "remote":
            return record
        if pending.row is not None:
            row = replace(pending.row, stage=record.stage, trace=record.trace)
        elif record.made in _FROM_BYTES and not pending.context.first_step:
            row = as_stored(record, None)
        else:
            return record
        return replace(record, kept=self.keep_message(row, pending.messages[0]))

    def keep_message(self, row: OpenMessage, message: Message, *, is_in_page: bool = False) -> Kept | None:
        """Reserves a cache entry for a message as it arrives at the staged step where its `row` waits. Returns None if
        it cannot be cached. A message that `is_in_page` waits in memory for the reply to its read.
        """
        stays_in_memory = is_in_page or row.headers.get(CALLER_HEADER) == ONLY_READS
        if not stays_in_memory and not self._cache.has_room(row.size * _DOCUMENT_PER_BYTE):
            return None
        if self._has_foreign_steps:  # such a step may fill the same map for each message
            try:
                message = replace(message, **_copy_trees(message))
            except TypeError, RecursionError:
                return None
        if stays_in_memory:  # it needs no room in the cache
            return Kept.outside_cache(message)
        size = _message_bytes(message)
        for answers in row.answers.values():
            for answer in answers.values():
                size += len(answer.body) + _RECORD_BYTES
        return self._cache.reserve(message, inputs_of(row), size)


def _copy_trees(message: Message) -> dict[str, Any]:
    """Copies of the trees that steps have made, by field."""
    read = None if message.origin is None else message.origin.tree
    trees = {"body": message.body, "tree": message.tree, "local": message.local}
    return {name: copy_tree(tree) for name, tree in trees.items() if tree is not read}


def inputs_of(row: OpenMessage) -> object:
    """Returns the values of a stored message on which its cached work depends. The work is valid while they are equal.

    A body in a file is left out: only a release changes it, and that replaces the work.
    """
    return (
        (row.uid, row.made, row.route, row.config_hash, row.stage, row.accepted_at, row.caller),
        (row.headers, row.source, row.media, row.size),
        row.body if row.size <= MAX_INLINE_BYTES else None,
        None if row.made in _FROM_BYTES else (row.trace, row.part, row.last),
        {step: list(answers.items()) for step, answers in row.answers.items() if answers},
    )


def _plan_bytes(plan: NewMessage) -> int:
    """Estimates the memory of a plan, with the messages that were made of it."""
    values: list[object] = [plan.body.data, plan.headers, plan.source, plan.trace, plan.keys]
    for delivery in plan.deliveries:
        values += (delivery.values, delivery.headers, delivery.body and delivery.body.data)
    if plan.answer is not None:
        values.append(plan.answer.body)
    records = _RECORD_BYTES * (1 + len(plan.deliveries))
    return records + _estimate_bytes(values) + sum(map(_plan_bytes, plan.made_messages))


def _message_bytes(message: Message) -> int:
    """Estimates the memory of a message, with the document that its codec has parsed."""
    origin = message.origin
    values = [message.raw, message.body, message.tree, message.local, message.parent, message.headers, message.source]
    for document in message.documents:
        values += (document.raw, document.tree)
    if origin is None:
        return _estimate_bytes(values)
    size = _estimate_bytes([origin.tree])
    if origin.memory is not None:
        size += max(size * _DOCUMENT_PER_TREE, len(message.raw) * _DOCUMENT_PER_BYTE)
    if isinstance(origin, Decoded):
        values.append(origin.untyped)
    return size + _estimate_bytes(value for value in values if value is not origin.tree)


def _estimate_bytes(values: Iterable[object]) -> int:
    """The memory of these bodies and trees. A tree that JSON cannot hold counts as too large."""
    size = 0
    trees = []
    for value in values:
        if isinstance(value, bytes):
            size += len(value)
        elif value is not None:
            trees.append(value)
    try:
        text = _to_json(trees)
    except TypeError, ValueError, RecursionError, msgspec.EncodeError:
        return MAX_BYTES
    has_wide_letters = b"\xf0" in text  # one emoji gives each letter of its text four bytes
    size += len(text) * (5 if has_wide_letters else 2)
    return size + sum(text.count(sign) * each for sign, each in _BYTES_BY_SIGN.items())
