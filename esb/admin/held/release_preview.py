"""The writes that a held message has made, and the requests that its release would send. Nothing is stored or sent.

The requests are planned by the code of the running bus. A request that only reads gets the last answer of its target,
and the preview ends at the first other request. The bus checks each request when it comes to it."""

import asyncio
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, TypedDict

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.access.redactor import Redactor
from esb.admin.control_bus import ControlBus
from esb.admin.messages.past_configs import ConfigUnavailable
from esb.config.model import Config
from esb.config.writes import target_may_change
from esb.dry_run.replan import Replanner
from esb.engine.routing.step_runner import PlanEnded
from esb.engine.staged.parallel_requests import ParallelRequests
from esb.engine.staged.repeated_requests import WriteChanged, describe_choices, has_succeeded
from esb.engine.staged.resume import (
    NextPlan,
    Resumed,
    plan_released,
    read_body,
    restore,
    to_progress,
)
from esb.engine.staged.sequential_requests import SequentialRequests
from esb.engine.store.outbox.facts import IS_REQUEST, PLAN_IN_TURN, TURN_PREFIX, Stage
from esb.engine.store.outbox.transaction import read_deliveries
from esb.engine.store.records import StoredDelivery
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.body_file import BodyFile
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged.final_answers import READ_LABEL, EarlierRequest, WriteChoice, read_earlier_requests
from esb.engine.store.staged.open_messages import messages_with_answers
from esb.engine.store.staged.sequential_requests import SequenceState
from esb.engine.store.staged.stages import OpenMessage
from esb.engine.store.staged.step_requests import ReleaseState, RequestState, RequestTurn
from esb.errors import BodyDamaged, MessageError, NotReady, with_hint
from esb.groups import group_by
from esb.message.bodies.diff import TreeReader, describe_changes
from esb.message.delivery_marks import planned_values
from esb.message.masking import Mask
from esb.plugin.remote_steps import Answer, requested_route

MAX_CHANGES: Final = 50
"""Changed writes that are named for one message."""
_BODIES: Final = [
    f"SELECT {body_table.content()} FROM message m JOIN body b ON b.id = {column} WHERE m.id = ?"
    for column in ("m.body", "coalesce(m.edited, m.body)")
]

ShowDifference = Callable[[Callable[[Mask], list[str]]], list[str]]
"""Returns the lines of a difference, as far as the reader may see them."""
_REQUESTS: Final = f"SELECT id FROM delivery WHERE message = ? AND {IS_REQUEST}"


class WriteJson(TypedDict):
    """A request that has gone out. Without `is_sure` its outcome is unknown."""

    target: str
    id: str
    is_sure: bool


class ChangeJson(WriteJson):
    """A write that has gone out, and that a release would now send with other content."""

    reason: str
    differences: list[str]


class ReleasePreview(TypedDict):
    """The writes that a held message has made, and what its release would send. A release needs a choice for the
    `changed` writes. `sends` describes the next requests if the old answers are kept.
    """

    writes: list[WriteJson]
    sends: list[str]
    changed: list[ChangeJson]


class StoredRequests(Struct, frozen=True):
    """A message with its earlier requests, and its messages in called routes by their rows. `bodies` are its own and
    those of the messages that it corrects, before and after any edit."""

    message: OpenMessage
    earlier: Sequence[EarlierRequest]
    called: Mapping[int, StoredRequests]
    is_poison: bool
    sent: Sequence[StoredDelivery]
    bodies: Sequence[bytes | None]


def read_requests(db: sqlite3.Connection, file: Callable[[str], BodyFile], row: int) -> StoredRequests | None:
    """Reads a message with its earlier requests, including those of the routes that it has called.

    None for a message that has made no request which may change something.
    """
    earlier = read_earlier_requests(db, row)
    if not earlier:
        return None
    (message,) = messages_with_answers(db, [row], file, parts=0)
    rows = [item.called for item in earlier if item.called is not None and not has_succeeded(item, once=False)]
    called = {child: found for child in rows if (found := read_requests(db, file, child))}
    is_poison = select_value(db, "SELECT cause FROM message WHERE id = ?", (row,)) == "poison"
    senders = {row, *(item.sent_by or row for item in earlier)}
    sent = [request for sender in senders for request in read_sent_requests(db, sender)]
    bodies = [select_value(db, query, (sender,)) for sender in senders for query in _BODIES]
    return StoredRequests(message, earlier, called, is_poison, sent, bodies)


def preview_release(
    stored: StoredRequests, config: Config, replanner: Replanner | None, show: ShowDifference
) -> ReleasePreview:
    """Lists the writes that a held message has made, and plans what its release would send.

    Blocks. Without `replanner` only the writes are known.
    """
    preview: ReleasePreview = {"writes": list(_list_writes(stored, config)), "sends": [], "changed": []}
    if preview["writes"] and replanner is not None and not stored.is_poison:
        walk = _Walk(replanner, show, preview)
        message = stored.message
        with suppress(MessageError, PlanEnded, NotReady, BodyDamaged, OSError, KeyError):  # the release reports these
            replanner.watchdog.guard_in_thread(f"route {message.route}", message.size, walk.follow, stored)
    return preview


def find_objection(preview: ReleasePreview, choice: WriteChoice | None) -> str:
    """Returns why a held message cannot be released with the operator's choice about the write requests that it has
    sent already; "" if it can.
    """
    if choice is not None and choice.name == "from-start":
        targets = dict.fromkeys(item["target"] for item in preview["writes"] if not choice.covers(item["id"]))
        return f"a start from the beginning repeats the writes to {', '.join(targets)}" if targets else ""
    changes = [
        item
        for item in preview["changed"]
        if choice is None or not choice.covers(item["id"]) or (choice.name == "keep-answers" and not item["is_sure"])
    ]
    facts = dict.fromkeys(item["reason"] for item in changes)
    advice = describe_choices(is_sure=all(item["is_sure"] for item in changes))
    return with_hint(", and ".join(facts), advice) if changes else ""


def _list_writes(stored: StoredRequests, config: Config) -> Iterator[WriteJson]:
    """Yields the earlier requests that have changed another system, or may have."""
    for item in stored.earlier:
        target = config.targets.get(item.target)
        if item.called in stored.called:
            yield from _list_writes(stored.called[item.called or 0], config)
        elif target is None or target_may_change(config, item.target):
            is_sure = has_succeeded(item, once=target is not None and target.responds == "once")
            if is_sure or item.unsure:
                yield {"target": item.target, "id": item.id, "is_sure": is_sure}


class _Walk(Struct, frozen=True):
    """Simulates the release of a held message through its steps that call other systems, and adds new requests and
    changed writes to the preview.
    """

    replanner: Replanner
    show: ShowDifference
    preview: ReleasePreview

    def follow(self, stored: StoredRequests) -> None:
        row = stored.message
        json = self.replanner.json
        planner = self.replanner.planners[row.route]
        data = read_body(row)
        progress = to_progress(row, plan_released(planner, row, data, json))
        progress = replace(progress, stage=progress.stage.removeprefix(TURN_PREFIX))
        unmatched = [item.with_choice(None) for item in stored.earlier]
        answers: dict[int, dict[str, Answer]] = {}
        while Stage.parse(progress.stage).kind == "remote" and progress.stage != PLAN_IN_TURN:
            trace = row.trace if progress.trace is None else progress.trace
            row = replace(row, stage=progress.stage, trace=trace, answers=answers)
            waiting = restore(planner, row, json)
            if isinstance(waiting, NextPlan):
                return
            known = answers.setdefault(waiting.stop, {})
            turn = self._pass_changes(waiting, known, unmatched, stored)
            if turn is None:
                return
            reads = self._describe_requests(turn, stored)
            if len(reads) < len(turn.requests):
                return
            for name, answer in {**turn.answers, **reads}.items():
                known[name] = answer
                with suppress(StopIteration):
                    unmatched.remove(next(item for item in unmatched if item.about == answer.about))
            progress = turn.progress
        shown = self.replanner.config.names.shown
        targets = {shown("target", item.target) for item in progress.deliveries}
        if names := sorted(targets | {shown("route", item.route) for item in progress.made}):
            self.preview["sends"].append(f"the message to {', '.join(names)}")

    def _pass_changes(
        self,
        waiting: Resumed,
        known: Mapping[str, Answer],
        unmatched: list[EarlierRequest],
        stored: StoredRequests,
    ) -> RequestTurn | None:
        """Works out which requests a step would send next if its message were released. A write request that differs
        from the one already sent is added to the preview, and the step goes on with its old answer if it has one.
        """
        while len(self.preview["changed"]) < MAX_CHANGES:
            try:
                return _plan_turn(replace(waiting, release=ReleaseState(unmatched)), known)
            except WriteChanged as change:
                self._note_change(change, stored)
                if change.earlier.unsure:
                    break
                unmatched[unmatched.index(change.earlier)] = change.earlier.with_choice(WriteChoice("keep-answers"))
        return None

    def _note_change(self, change: WriteChanged, stored: StoredRequests) -> None:
        earlier = change.earlier
        lines = self.show(partial(self._describe_change, change, stored))
        write: WriteJson = {"target": earlier.target, "id": earlier.id, "is_sure": not earlier.unsure}
        self.preview["changed"].append({**write, "reason": change.fact, "differences": lines})

    def _describe_change(self, change: WriteChanged, stored: StoredRequests, mask: Mask) -> list[str]:
        """Returns masked lines that say how a write request would now differ from the one that was sent.

        A request may have a hidden value of the message or of an answer under another name.
        """
        if None in stored.bodies and mask.has_fields:
            return ["not shown: the message is too large to be searched for hidden values"]
        data = read_body(stored.message)
        answers = (*stored.earlier, *stored.message.recorded.values())
        for body in (*stored.bodies, data, *(item.body for item in answers)):
            mask = mask.with_values_of(body)
        sent = [item for item in stored.sent if item.message == (change.earlier.sent_by or stored.message.row)]
        return describe_difference(change, sent, data, self.replanner.tree, mask)

    def _describe_requests(self, turn: RequestTurn, stored: StoredRequests) -> dict[str, Answer]:
        """Adds the requests that a step would send in one round to the preview of a release. Returns the last answers
        of the requests that only read.
        """
        reads: dict[str, Answer] = {}
        for (name, about), delivery in zip(turn.requests.items(), turn.progress.deliveries, strict=False):
            new = next((item for item in turn.progress.made if item.route == requested_route(delivery.target)), None)
            call = None if new is None else turn.calls.get(new.uid)
            target = self.replanner.config.names.shown("target", delivery.target)
            if turn.labels[name] == READ_LABEL:
                self.preview["sends"].append(f"{target} again, which only reads")
                others = (step[name] for step in stored.message.answers.values() if name in step)
                last = stored.message.recorded.get(about) or next(others, None)
                if last is not None and last.done:
                    reads[name] = replace(last, about=about)
            elif new is not None and call is not None and call.row in stored.called:
                called = stored.called[call.row]
                changed = replace(called.message, body=new.body.data, size=new.body.size, body_file=None)
                self.follow(replace(called, message=changed) if call.is_changed else called)
            else:
                self.preview["sends"].append(f"{target}{' again, under the same ID' if delivery.maybe_sent else ''}")
        return reads


def _plan_turn(waiting: Resumed, answers: Mapping[str, Answer]) -> RequestTurn | None:
    now = waiting.row.accepted_at
    if waiting.step.serial:
        return SequentialRequests().plan_turn(waiting, SequenceState(answers, {}, frozenset(), {}, 0), now)
    return ParallelRequests().plan_turn(waiting, RequestState(answers, {}, {}, {}, {}), now)


async def preview_releases(
    control: ControlBus, rows: Sequence[int], redactors: Mapping[int, Redactor] | None = None
) -> list[tuple[OpenMessage, ReleasePreview]]:
    """Previews the release of each of these held messages that has made a write. A preview shows how a write differs
    only if `redactors` has a redactor for its row.
    """
    config = control.config
    file = control.access.bodies.file
    found = await control.query(lambda db: [item for row in rows if (item := read_requests(db, file, row))])
    previews: list[tuple[OpenMessage, ReleasePreview]] = []

    def add_previews(items: Sequence[StoredRequests], replanner: Replanner | None) -> None:
        for item in items:
            show = redactors[item.message.row].redact_difference if redactors else lambda describe: []
            previews.append((item.message, preview_release(item, config, replanner, show)))

    for route, some in sorted(group_by(found, lambda item: item.message.route).items()):
        try:
            async with control.past_configs.open_rerun(config, route) as replanner:
                await asyncio.to_thread(add_previews, some, replanner)
        except ConfigUnavailable:
            add_previews(some, None)
    return [(message, preview) for message, preview in previews if preview["writes"]]


def read_sent_requests(db: sqlite3.Connection, message: int) -> list[StoredDelivery]:
    """Reads the requests that the steps of a message have made in all its runs, with their bodies."""
    return read_deliveries(db, [row for (row,) in db.execute(_REQUESTS, (message,))])


def describe_difference(
    change: WriteChanged, sent: Iterable[StoredDelivery], received: bytes, read: TreeReader, mask: Mask
) -> list[str]:
    """Compares a write that has gone out with the request that would replace it, and returns one line for each
    difference. `received` is the body of the message, for a request that has no body of its own.
    """
    earlier = change.earlier
    new = change.delivery
    old = next((item for item in sent if (item.target, item.nr) == (earlier.target, earlier.nr)), None)
    lines = [] if earlier.about else ["its undo has failed"]
    if new.target != earlier.target:
        lines.append(f"it goes to {new.target} now")
    elif old is not None and planned_values(old.values) != planned_values(new.values):
        lines.append("another address, or other values of its placeholders")
    after = received if new.body is None else new.body.data
    if old is None or old.content is None or after is None:
        lines.append("the body is not compared: it is too large, or deleted")
    elif old.content != after:
        lines += describe_changes(old.content, after, (old.media, new.media), read, mask)
    return lines
