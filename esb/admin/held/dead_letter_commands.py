"""Commands on deliveries and messages that need attention: the verbs of `esb dead`, `esb parked` and `esb
quarantine`."""

from __future__ import annotations

import asyncio
import base64
import re
import shlex
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from esb.admin.access.redactor import Redactor
from esb.admin.held.body_editing import apply_edit, fingerprint
from esb.admin.held.dead_letter_details import PREVIEW_BYTES, DeadLetterDetails
from esb.admin.request_parsing import (
    BadRequest,
    NotFound,
    format_cursor,
    parse_action,
    parse_cursor,
    parse_kind,
    parse_limit,
    parse_required_selection,
    parse_selection,
)
from esb.admin.serializers import dead_letter_json, delivery_json, group_json
from esb.admin.store_access import StoreAccess
from esb.config.pseudonyms import contains_pseudonym
from esb.store import ActionResult, HeldQueue, OperatorAction, Selection
from esb.store.operator import dead_letter_queries, dead_letters, message_queries, replay, waive
from esb.store.operator.replay import EncodedOutput, Output
from esb.store.outbox.transaction import Transaction

BATCH_ROWS = 200
"""Rows of one transaction, so that a hundred thousand dead letters do not delay live messages."""

MAX_ROWS = 1_000_000
"""More rows than any store has of one kind."""

_REPLAY_SUFFIX = re.compile(r"\.r\d+$")
"""The suffix that each replay gives to the id of a delivery."""


_decode_outputs = msgspec.msgpack.Decoder(list[EncodedOutput]).decode


class DeadLetterCommands:
    """Dead, parked and quarantined items. `wake_lanes` tells a running bus that rows of some targets (None: of any) are
    due again; `redactor` hides values in a response."""

    def __init__(
        self,
        access: StoreAccess,
        details: DeadLetterDetails,
        wake_lanes: Callable[[Iterable[str] | None], None],
        redactor: Callable[[Mapping[str, Any], str], Awaitable[Redactor]],
    ) -> None:
        self._access = access
        self._redactor = redactor
        self._details = details
        self._wake_lanes = wake_lanes
        self._fixing = asyncio.Lock()

    async def list(self, request: Mapping[str, Any]) -> Any:
        """Dead, parked or quarantined items: groups by reason with their counts, then one row for each item.
        `answers` adds the responses of the targets."""
        kind, selection = parse_kind(request), parse_selection(request)
        groups, redactor = await self._read_groups(kind, selection), await self._redactor(request, "")
        rows = await self._access.query(
            dead_letter_queries.read_dead_letters, kind, selection, limit=parse_limit(request, 100)
        )
        examples = [item.example for item in groups[: parse_limit(request, 100)]]
        names = {*examples, *(item.id for item in rows)} if request.get("answers") else set()
        answers = {name: {"answer": await self._details.read_answer(name, redactor)} for name in names}
        keys = await self._access.query(dead_letter_queries.read_keys, [item.uid for item in rows])
        items = {
            item.id: dead_letter_json(item, redactor)
            | {"keys": redactor.redact_keys(item.route, keys.get(item.uid, {}))}
            for item in rows
        }
        return {
            "groups": [group_json(item, redactor) | answers.get(item.example, {}) for item in groups],
            "deliveries": [items[item.id] | answers.get(item.id, {}) for item in rows if item.kind == "delivery"],
            "messages": [items[item.id] for item in rows if item.kind == "message"],
            "next": next_list_command(kind, request, [item.id for item in rows]),
        }

    async def _read_groups(
        self, kind: HeldQueue, selection: Selection
    ) -> Sequence[dead_letter_queries.DeadLetterGroup]:
        """The groups of the selection; none when it has ids."""
        return (
            [] if selection.ids else await self._access.query(dead_letter_queries.group_dead_letters, kind, selection)
        )

    async def show(self, request: Mapping[str, Any]) -> Any:
        """Items with all details, the oldest first, in pages: `after` of a response requests the next page, None is the
        end. Bodies are cut after PREVIEW_BYTES unless `body` is set."""
        kind, selection, limit = parse_kind(request), parse_selection(request), parse_limit(request, 20)
        node = self._access.node
        after = parse_cursor(request, node)
        if after is None:
            return {"letters": [], "after": None, "next": f"esb {kind} list"}
        rows = await self._access.query(
            dead_letter_queries.read_dead_letters, kind, selection, limit=limit, after=after
        )
        redactor = await self._redactor(request, f"{kind} {' '.join(item.id for item in rows)}")
        cut = None if request.get("body") else PREVIEW_BYTES
        items = [await self._details.describe(item, cut, redactor) for item in rows]
        is_last = selection.ids or len(rows) < limit
        cursor = None if is_last else format_cursor(node, dead_letter_queries.last_rows(rows, after))
        return {"letters": items, "after": cursor, "next": items[0]["next"] if items else f"esb {kind} list"}

    async def release(self, request: Mapping[str, Any]) -> Any:
        """Releases items: deliveries with the same id, while messages are planned again. A target does not get a
        message again that it has, unless `delivered` is set; then the delivery gets a new id. The first 500 are due at
        once, the others at 100 a second."""
        kind, selection, action = (
            parse_kind(request),
            parse_required_selection(request),
            parse_action(request, "release"),
        )
        deliveries, messages = await self._select_rows(kind, selection)
        delivered = await self._select_delivered(selection) if request.get("delivered") else []
        acted = await self._apply_in_batches(dead_letters.release_deliveries, deliveries, action)
        acted += await self._apply_in_batches(dead_letters.resend, delivered, replace(action, ahead=acted.count))
        acted += await self._apply_in_batches(dead_letters.release_messages, messages, action)
        self._wake_lanes(None)
        return {"released": acted.count, "next": "esb status"}

    async def _select_delivered(self, selection: Selection) -> Sequence[int]:
        """The rows of delivered items in the selection. Of several replays only the newest counts: one replay is one
        more delivery."""
        rows = await self._access.query(
            message_queries.deliveries, state="delivered", target=selection.target, limit=MAX_ROWS
        )
        newest: dict[tuple[str, str], int] = {}
        for row in rows:
            if _matches(selection, row):
                original = (row.target, _REPLAY_SUFFIX.sub("", row.id))
                newest[original] = max(newest.get(original, 0), row.row)
        return sorted(newest.values())

    async def replay(self, request: Mapping[str, Any]) -> Any:
        """Sends deliveries again: unchanged where the text is empty, else with the given output. The response has their
        new ids. A target gets a delivery that it has only if it was delivered before."""
        action = parse_action(request, "replay")
        outputs = {str(name): await self.store_outputs(text) for name, text in dict(request["deliveries"]).items()}
        new_ids = await self._access.commit(partial(replay.resend_outputs, wanted=outputs, act=action))
        self._wake_lanes(None)
        return {"replayed": new_ids, "next": "esb status"}

    async def store_outputs(self, text: str) -> Sequence[Output]:
        """Decodes the outputs that a command has planned, and stores their bodies. Raises BadRequest."""
        try:
            outputs = _decode_outputs(base64.b64decode(text, validate=True)) if text else []
        except (ValueError, msgspec.DecodeError) as error:
            raise BadRequest(f"the output is not from esb dead replay: {error}") from None
        return await self.write_outputs(outputs)

    async def write_outputs(self, outputs: Sequence[EncodedOutput]) -> Sequence[Output]:
        """Stores the bodies of planned outputs."""
        return [
            Output(
                replace(await self._access.bodies.write(item.body), media=item.media), item.params, item.target,
                item.nr,
                item.order_key,
            )
            for item in outputs
        ]  # fmt: skip

    async def list_states(self, request: Mapping[str, Any]) -> Any:
        """The states of deliveries, by their ids."""
        rows = await self._access.query(replay.read_deliveries, request.get("ids") or ())
        redactor = await self._redactor(request, "")
        return {"deliveries": [delivery_json(item, redactor) for item in rows], "next": "esb status"}

    async def waive(self, request: Mapping[str, Any]) -> Any:
        """Releases quarantined messages past one rule of their contract, with the person and the reason; every other
        rule still applies. Messages that did not break that rule stay."""
        selection, action, rule = (
            parse_required_selection(request),
            parse_action(request, "waive"),
            str(request["rule"]),
        )
        if not action.why:
            raise BadRequest("a waiver needs a reason")
        _, messages = await self._select_rows("quarantine", selection)
        acted = await self._apply_in_batches(partial(waive.waive_rule, rule=rule), messages, action)
        self._wake_lanes(None)
        return {"waived": acted.count, "left": len(messages) - acted.count, "next": "esb quarantine list"}

    async def discard(self, request: Mapping[str, Any]) -> Any:
        """Discards items for good, with the reason."""
        kind, selection, action = (
            parse_kind(request),
            parse_required_selection(request),
            parse_action(request, "discard"),
        )
        if not action.why:
            raise BadRequest("discarding needs a reason")
        deliveries, messages = await self._select_rows(kind, selection)
        acted = await self._apply_in_batches(dead_letters.discard_deliveries, deliveries, action)
        acted += await self._apply_in_batches(dead_letters.discard_messages, messages, action)
        self._wake_lanes(acted.targets)
        return {"discarded": acted.count, "next": "esb account"}

    async def edit(self, request: Mapping[str, Any]) -> Any:
        """Replaces the body of an item; the original is kept. With `other` an item is left alone that already has this
        body."""
        kind, name, action = parse_kind(request), str(request["id"]), parse_action(request, "edit")
        body = base64.b64decode(str(request["body"]))
        deliveries, messages = await self._select_rows(kind, Selection(ids=(name,)))
        if not deliveries and not messages:
            raise NotFound(f"{name!r:.60} is not a dead, parked or quarantined item")
        versions = await self._details.read_bodies(name)
        if request.get("other") and body in versions:
            return {"edited": 0, "next": f"esb {kind} list"}
        if contains_pseudonym(body) and not any(map(contains_pseudonym, filter(None, versions))):
            raise BadRequest(
                "this body contains pseudonyms (pii:7f3a9c01): export it with --unmask, then edit the exported file"
            )
        for change, numbers in (
            (dead_letters.edit_delivery, deliveries),
            (dead_letters.edit_message, messages),
        ):
            for number in numbers:
                # Each row gets a copy of the body, because a later edit deletes the file of the one it replaces.
                stored = await self._access.bodies.write(body)
                await self._access.commit(partial(change, number=number, body=stored, act=action))
        return {"edited": len(deliveries) + len(messages), "next": f"esb {kind} release {name}"}

    async def fix(self, request: Mapping[str, Any]) -> Any:
        """Puts the changes of an edited text into the body that a release sends. `base` is the SHA-256 of the bytes
        that the person saw: a text that was made of a masked or an outdated body is refused."""
        kind, name, text = parse_kind(request), str(request["id"]), str(request["text"])
        async with self._fixing:
            deliveries, messages = await self._select_rows(kind, Selection(ids=(name,)))
            found = await self._details.read_current(name) if len(deliveries) + len(messages) == 1 else None
            if found is None:
                raise NotFound(f"{name!r:.60} is not a dead, parked or quarantined item with a body")
            body, media, encoding = found
            edited = await asyncio.to_thread(apply_edit, body, media, text, encoding)
            if edited == body:
                return {"edited": 0, "next": f"esb {kind} release {name}"}
            if request["base"] != fingerprint(body):
                raise BadRequest(
                    "this text was not made of the stored body: it had hidden values, or somebody has changed it since"
                )
            return await self.edit({**request, "body": base64.b64encode(edited).decode()})

    async def _select_rows(self, kind: HeldQueue, selection: Selection) -> tuple[Sequence[int], Sequence[int]]:
        """The rows of the selected deliveries, and those of the selected messages."""
        rows = await self._access.query(dead_letter_queries.read_dead_letters, kind, selection, limit=MAX_ROWS)
        deliveries = [item.row for item in rows if item.kind == "delivery"]
        return deliveries, [item.row for item in rows if item.kind == "message"]

    async def _apply_in_batches(
        self,
        change: Callable[[Transaction, Sequence[int], OperatorAction], ActionResult],
        numbers: Sequence[int],
        action: OperatorAction,
    ) -> ActionResult:
        """Runs the change in transactions of limited size."""
        acted = ActionResult()
        for start in range(0, len(numbers), BATCH_ROWS):
            apply = partial(
                _apply_change, change, numbers[start : start + BATCH_ROWS], replace(action, ahead=action.ahead + start)
            )
            acted += await self._access.commit(apply)
        return acted


def next_list_command(kind: str, request: Mapping[str, Any], ids: Sequence[str]) -> str:
    """The next command after a list: from groups to their ids, and from one id to its details."""
    if not ids:
        return "esb status"
    if len(ids) == 1 or request.get("ids"):
        return f"esb {kind} show {ids[0]}"
    options = {name: request[name] for name in ("group", "since", "until", "route", "target") if request.get(name)}
    words = [f"--{name} {shlex.quote(str(value))}" for name, value in options.items()]
    return " ".join([f"esb {kind} list", *words, "--all"])


def release_command(targets: Sequence[Mapping[str, Any]]) -> str:
    """The command that releases what was parked for a target that exists again; it lists them first when other
    deliveries are parked there too."""
    if not targets:
        return "esb status"
    first = targets[0]
    return f"esb parked {'release' if first['homeless'] == first['parked'] else 'list'} --target {first['target']}"


def _apply_change(
    change: Callable[[Transaction, Sequence[int], OperatorAction], ActionResult],
    numbers: Sequence[int],
    action: OperatorAction,
    transaction: Transaction,
) -> ActionResult:
    return change(transaction, numbers, action)


def _matches(selection: Selection, row: message_queries.DeliveryRow) -> bool:
    """Whether a delivery that needs no attention belongs to the selection."""
    if selection.ids and row.id not in selection.ids and row.uid not in selection.ids:
        return False
    if selection.route not in (None, row.route):
        return False
    if selection.fingerprint and row.fingerprint != selection.fingerprint:
        return False
    return (selection.since is None or row.accepted_at >= selection.since) and (
        selection.until is None or row.accepted_at < selection.until
    )
