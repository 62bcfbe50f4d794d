"""Plans the messages of stored deliveries again and compares the result with the original delivery. Used for replays
with a preview."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cache, partial
from itertools import groupby
from pathlib import Path
from typing import Final, Literal

from msgspec import Struct, field
from msgspec.structs import replace

from esb.admin.control_bus import ControlBus
from esb.admin.held.release_preview import StoredRequests, preview_release, read_requests
from esb.admin.held.replayed_rows import find_obstacle, keep_rows, pair_rows
from esb.admin.held.sent_requests import RequestComparison, SentRequest, SentRequestReader
from esb.admin.messages.message_words import describe_release
from esb.admin.messages.past_configs import ConfigUnavailable
from esb.admin.store.dead_letter_queries import DeadLetter, read_by_row
from esb.admin.store.message_queries import last_action_times
from esb.admin.store.replay import EncodedOutput, Selected
from esb.config.model import Config
from esb.config.pseudonyms import build_mask
from esb.dry_run.differences import FAILED_STATES
from esb.dry_run.replan import Replanner, ReplanResult
from esb.dry_run.seen_messages import SeenMessages
from esb.dry_run.stale_inputs import find_stale_routes
from esb.engine.staged.repeated_requests import has_succeeded
from esb.engine.store.outbox.engine_queries import body_sha256
from esb.engine.store.outbox.rows import DeliveryParams
from esb.engine.store.outbox.transaction import read_deliveries
from esb.engine.store.records import NewDelivery, StoredDelivery
from esb.engine.store.sqlite.body_file import body_file_of
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged.open_messages import messages_with_answers
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import BodyDamaged, NotReady
from esb.message.delivery_marks import LISTED_KEY, PROCESSED_KEY, RESPONSE_ROUTE_KEY, VARIABLES_KEY, planned_values
from esb.message.diff import describe_changes
from esb.message.joined_rows import DeliveryRows
from esb.message.masking import Mask
from esb.plugin.registry import Registry

Verdict = Literal["changes", "same", "elsewhere", "passes", "fails", "untried", "undecided"]
"""changes: the target gets other content. same: it gets the same again. elsewhere: other targets get the message, or
none. passes: a message that ended in planning gets through. fails: planning fails. untried: the body was pruned, or
this configuration does not run the route here. undecided: a release needs a choice for a write that has gone out."""
_PARENT: Final = "SELECT parent FROM message WHERE id = ? AND made IN ('route', 'part') AND edited IS NULL"


class DeliveryTrial(Struct, frozen=True, kw_only=True):
    """One delivery, and the `outputs` that would be sent in its place. `failure` is the reason why it failed, "" when
    it was delivered. A message that ended in planning has no `target`. `edited_body` is the body after an operator's
    edit. With `is_partial` the steps that have made its message of another one did not run again. With `has_more` a
    message would cause more than its outputs."""

    id: str
    route: str
    target: str
    accepted_at: float
    failure: str
    verdict: Verdict
    details: tuple[str, ...] = ()
    outputs: tuple[EncodedOutput, ...] = ()
    is_edited: bool = False
    edited_body: bytes | None = None
    is_partial: bool = False
    unchanged_rows: tuple[int, ...] = ()
    has_more: bool = False
    stale_routes: tuple[str, ...] = ()
    """The routes whose stored event or reply was used, though they may give another one now."""
    is_built_otherwise: bool = False
    """Whether only the request differs that the target builds."""


class StoredItem(Struct, frozen=True):
    """The stored data that a trial needs. `sent` is None for a message that ended in planning. `edited_at` is the time
    of the last edit of a delivery. A delivered one has the `origins` of which its message was made, the nearest
    first."""

    letter: DeadLetter
    message: OpenMessage
    sent: StoredDelivery | None
    store: Path
    edited_at: float | None = None
    sent_sha256: bytes | None = None
    origins: tuple[OpenMessage, ...] = ()
    requests: StoredRequests | None = None
    built: SentRequest = SentRequest()

    @property
    def has_unsent_edit(self) -> bool:
        """Whether the body was edited after the delivery ended."""
        return self.edited_at is not None and self.letter.ended_at is not None and self.edited_at > self.letter.ended_at


def read_stored(
    db: sqlite3.Connection, store: Path, rows: Sequence[tuple[int, bool]], config: Config | None = None
) -> list[StoredItem]:
    """Reads the rows of deliveries, and of messages (True). Pruned rows are left out. With `config` trials also compare
    the requests that its targets build."""
    sent_requests = SentRequestReader(db, config)
    found, read_origins = [], cache(partial(_read_origins, db, store))
    for row, is_message in rows:
        letter = read_by_row(db, "message" if is_message else "delivery", row)
        if letter is not None:
            sent = None if is_message else read_deliveries(db, (row,))[0]
            (message,) = messages_with_answers(db, [sent.message if sent else row], partial(body_file_of, store))
            sha256 = body_sha256(db, sent.body_file) if sent and sent.body_file else None
            is_delivered = sent is not None and letter.state == "delivered"
            origins = read_origins(select_value(db, _PARENT, (message.row,))) if is_delivered else ()
            requests = read_requests(db, partial(body_file_of, store), row) if is_message else None
            message = message if requests is None else _without_refusals(message)
            built = sent_requests.read(sent, letter.ended_at)
            found.append(
                StoredItem(
                    letter, message, sent, store, sent_sha256=sha256, origins=origins, requests=requests, built=built
                )
            )
    edits = last_action_times(db, "edit", [f"delivery {item.letter.id}" for item in found if item.letter.edited])
    return [replace(item, edited_at=edits.get(f"delivery {item.letter.id}")) for item in found]


def _without_refusals(message: OpenMessage) -> OpenMessage:
    """The message without the answers to the requests that failed: a release sends these again."""
    recorded = {about: answer for about, answer in message.recorded.items() if has_succeeded(answer, once=False)}
    return replace(message, answers={}, recorded=recorded)


def _read_origins(db: sqlite3.Connection, store: Path, row: int | None) -> tuple[OpenMessage, ...]:
    """This message, and those that were split or handed over to make it. A corrected message is the last."""
    found: list[OpenMessage] = []
    while row is not None:
        found += messages_with_answers(db, [row], partial(body_file_of, store))
        row = select_value(db, _PARENT, (row,))
    return tuple(found)


class _OriginPlans(Struct, eq=False):
    """Plans a message from its origin, whose steps may have put a wrong value into it."""

    replanner: Replanner
    requests: RequestComparison
    uid: str = ""
    plans: dict[str, ReplanResult] = {}
    seen: SeenMessages = field(default_factory=SeenMessages)
    stale_routes: dict[str, tuple[str, ...]] = {}
    """By the id of a message, since many parts have one origin."""

    def plan(self, item: StoredItem, mask: Mask) -> tuple[ReplanResult, Mask, bool]:
        """The plan, the mask with its hidden values, and whether earlier steps could not run again."""
        origin = self._find_origin(item)
        if origin is not item.message:
            if origin.uid != self.uid:
                self._plan_origin(origin)
            if (found := self.plans.get(item.message.uid)) is not None:
                return found, self.seen.hidden_by(mask), False
        result = self.replanner.plan(item.message, seen := SeenMessages())
        return result, seen.hidden_by(mask), origin is not item.message or item.message.made == "gathered"

    def list_stale_routes(self, item: StoredItem) -> tuple[str, ...]:
        """The routes whose events and replies the message and its origins keep."""
        chain = (item.message, *item.origins)
        routes: tuple[str, ...] = ()
        for message in chain[: chain.index(self._find_origin(item)) + 1]:
            if message.uid not in self.stale_routes:
                self.stale_routes[message.uid] = find_stale_routes(self.replanner, message)
            routes += self.stale_routes[message.uid]
        return routes

    def _find_origin(self, item: StoredItem) -> OpenMessage:
        """The first message, or its part if it was only read and split."""
        chain = (item.message, *item.origins)
        planner = self.replanner.planners.get(chain[-1].route)
        if len(chain) > 1 and chain[-2].made == "part" and planner and (planner.route.split_index or 0) <= 1:
            return chain[-2]
        return chain[-1]

    def _plan_origin(self, origin: OpenMessage) -> None:
        self.uid, self.plans, self.seen = origin.uid, {}, SeenMessages()
        if origin.body is not None or origin.body_file is not None:
            with suppress(KeyError, OSError, BodyDamaged):
                self.plans = {plan.uid: plan for plan in self.replanner.plan(origin, self.seen).with_inner()}


def try_stored(
    items: Iterable[StoredItem], replanner: Replanner | None, mask: Mask, *, as_sent: bool = False
) -> Iterator[DeliveryTrial]:
    """Yields the trial of each item. `replanner` is None where the route does not run. With `as_sent` deliveries keep
    their content."""
    plans = None if replanner is None else _OriginPlans(replanner, RequestComparison(replanner))
    for item in items:
        try:
            yield _try_item(item, plans, mask, as_sent)
        except KeyError:
            why = f"the configuration does not run route {item.letter.route} here"
            yield _new_trial(item.letter, mask, "untried", (why,))
        except (OSError, BodyDamaged, NotReady) as error:
            yield _new_trial(item.letter, mask, "untried", (str(error),))


def _try_item(item: StoredItem, plans: _OriginPlans | None, mask: Mask, as_sent: bool) -> DeliveryTrial:
    letter, message, sent = item.letter, item.message, item.sent
    if sent is not None and as_sent:
        return _stored_trial(item, sent, plans, mask)
    if message.made == "tap":
        return _new_trial(letter, mask, "untried", ("it is a copy made by a tap: esb held release sends it unchanged",))
    if sent is not None and LISTED_KEY in sent.values:
        return _new_trial(letter, mask, "untried", ("it is a whole list: send it as stored, or send its file again",))
    if message.body is None and message.body_file is None:
        raise FileNotFoundError("its body is deleted")
    if plans is None:
        raise KeyError(message.route)
    result, mask, is_partial = plans.plan(item, mask)
    if sent is None:
        trial = _with_requests(_message_trial(letter, result, mask), item.requests, plans.replanner, mask)
    else:
        # A damaged output is only compared: the replay replaces it.
        before = _sent_body(sent, replace(item, sent_sha256=None))
        trial = _compare(item, sent, before, result, plans, mask)
        trial = replace(trial, stale_routes=plans.list_stale_routes(item))
        if PROCESSED_KEY in sent.values and trial.verdict == "changes" and (is_partial or trial.stale_routes):
            return _new_trial(letter, mask, "untried", ("its stored input may be outdated: use --process-again",))
    return replace(trial, edited_body=result.content() if letter.edited else None, is_partial=is_partial)


def _stored_trial(item: StoredItem, sent: StoredDelivery, plans: _OriginPlans | None, mask: Mask) -> DeliveryTrial:
    """The trial of a delivery that keeps its body. No step runs, so hidden values are not known, and none is shown."""
    body = _sent_body(sent, item)
    details: tuple[str, ...] = ()
    if item.has_unsent_edit:
        details = ("the edited body",)
    elif plans is not None and plans.requests.differs_as_stored(item.built, sent, body):
        details = (f"the stored body, in another text or envelope: {sent.target} has changed since",)
    trial = _new_trial(item.letter, mask, "changes" if details else "same", details)
    params = DeliveryParams(planned_values(sent.values), sent.headers)
    return replace(trial, outputs=(EncodedOutput(body, sent.media, params),))


def _new_trial(letter: DeadLetter, mask: Mask, verdict: Verdict, details: tuple[str, ...]) -> DeliveryTrial:
    return DeliveryTrial(
        id=letter.id,
        route=letter.route,
        target=letter.target,
        accepted_at=letter.accepted_at,
        failure="" if letter.state == "delivered" else mask.text(letter.reason),
        verdict=verdict,
        details=details,
        is_edited=letter.edited,
    )


def _message_trial(letter: DeadLetter, result: ReplanResult, mask: Mask) -> DeliveryTrial:
    """The trial of a message that ended in planning, with all deliveries that would be made of it."""
    if result.state in FAILED_STATES:
        return _new_trial(letter, mask, "fails", (mask.text(f"{result.state}: {result.reason}"),))
    plans = list(result.with_inner())
    outputs = tuple(output for plan in plans for output in _outputs(plan))
    names = ", ".join(sorted({output.target for output in outputs}))
    if result.state == "unknown":
        details = [f"what goes out depends on {result.reason}"]
    else:
        details = [f"to {names}" if names else f"nothing goes out now: {result.state}"]
    details += [mask.text(f"a row is {plan.state}: {plan.reason}") for plan in plans if plan.state in FAILED_STATES][:3]
    has_more = any(plan.cut or plan.state not in ("open", "done", "split", "dropped") for plan in plans)
    return replace(_new_trial(letter, mask, "passes", tuple(details)), outputs=outputs, has_more=has_more)


def _with_requests(
    trial: DeliveryTrial, requests: StoredRequests | None, replanner: Replanner, mask: Mask
) -> DeliveryTrial:
    """The trial of a held message with its writes. A replay makes no choice, so it leaves a message that needs one."""
    if requests is None:
        return trial
    preview = preview_release(requests, replanner.config, replanner, lambda describe: describe(mask))
    lines = tuple(describe_release(preview))
    if preview["changed"]:
        return replace(trial, verdict="undecided", details=lines, outputs=())
    return replace(trial, details=(*trial.details, *lines))


def _compare(
    item: StoredItem, sent: StoredDelivery, before: bytes, result: ReplanResult, plans: _OriginPlans, mask: Mask
) -> DeliveryTrial:
    replanner = plans.replanner
    delivery = item.letter
    if rows := DeliveryRows.of(sent.values):
        if obstacle := find_obstacle(result.deliveries, rows, sent.target, replanner.config):
            return _new_trial(delivery, mask, "fails", (obstacle,))
        kept = keep_rows(result.deliveries, rows, is_new_round=delivery.state == "delivered")
        result = replace(result, deliveries=kept)
    found = next((new for new in result.deliveries if (new.target, new.nr) == (sent.target, sent.nr)), None)
    if found is None:
        if result.state in FAILED_STATES:
            return _new_trial(delivery, mask, "fails", (mask.text(f"{result.state}: {result.reason}"),))
        if result.state == "unknown":
            return _new_trial(delivery, mask, "untried", (f"unknown: {result.reason}",))
        return _moved_trial(_new_trial(delivery, mask, "elsewhere", ()), result)
    after = result.content(found)
    pairs = pair_rows(before, sent.values, after, found.values)
    changed = [(old, new) for old, new in pairs.values() or [(before, after)] if old != new]
    details = list(describe_changes(*changed[0], (sent.media, found.media), replanner.tree, mask)) if changed else []
    if pairs and changed:
        details.append(f"changed rows: {len(changed)} of {len(pairs)}; the first is shown")
    request = None if changed else plans.requests.compare(item.built, sent, found, after, item.message.headers)
    if request is not None:
        details += request.describe(replanner.tree, mask)
    details += (others := [f"another {label}" for label in _changed_metadata(item, sent, found)])
    unchanged = () if others else tuple(at for at, (old, new) in pairs.items() if old == new)
    trial = _new_trial(delivery, mask, "changes" if details else "same", tuple(details))
    # The running target may need values that only the older plan has.
    older = {key: value for key, value in sent.values.items() if key not in (RESPONSE_ROUTE_KEY, VARIABLES_KEY)}
    params = DeliveryParams({**older, **found.values}, found.headers, None, found.head)
    siblings = sum(new.target == sent.target for new in result.deliveries)
    output = EncodedOutput(after, found.media, params, order_key=found.order_key, siblings=siblings)
    is_built_otherwise = request is not None and not others
    return replace(trial, outputs=(output,), is_built_otherwise=is_built_otherwise, unchanged_rows=unchanged)


def _outputs(result: ReplanResult) -> tuple[EncodedOutput, ...]:
    return tuple(
        EncodedOutput(
            result.content(new),
            new.media,
            DeliveryParams(new.values, new.headers, None, new.head),
            new.target,
            new.nr,
            new.order_key,
            new.due,
            new.expires,
            handed_over=len(result.inner),
        )
        for new in result.deliveries
    )


def _moved_trial(trial: DeliveryTrial, result: ReplanResult) -> DeliveryTrial:
    """The trial of a delivery whose message now goes to other targets, or to none."""
    others = _outputs(result)
    names = ", ".join(sorted({new.target for new in others}))
    return replace(trial, details=(f"to {names}, not to {trial.target}" if names else result.state,), outputs=others)


def _changed_metadata(item: StoredItem, sent: StoredDelivery, new: NewDelivery) -> Iterator[str]:
    """Yields the differences apart from the body. A replaced output keeps the values of older plans too."""
    older = sent.values if item.letter.edited else {}
    if planned_values(sent.values) != planned_values({**older, **new.values}):
        yield "address"
    if any(sent.values.get(key) != new.values.get(key) for key in (RESPONSE_ROUTE_KEY, VARIABLES_KEY)):
        yield "route or variables for the response"
    if dict(sent.headers) != dict(item.message.headers if new.headers is None else new.headers):
        yield "set of headers"


def _sent_body(sent: StoredDelivery, item: StoredItem) -> bytes:
    """The body that was sent to the target."""
    if sent.content is not None:
        return sent.content
    if sent.body_file is None:
        raise FileNotFoundError("the sent body is deleted")
    return body_file_of(item.store, sent.body_file).read(item.sent_sha256)


def _check_runs(trial: DeliveryTrial, planned_by: Config, running: Config) -> DeliveryTrial:
    """Marks a trial as untried when it needs a configuration that does not run yet."""
    missing = next((item.target for item in trial.outputs if item.target and item.target not in running.targets), None)
    if trial.verdict == "passes" and planned_by.stable_hash != running.stable_hash:
        missing = "this configuration"  # a message is released to the running one
    sender = running.targets.get(trial.target)
    if trial.is_built_otherwise and sender and sender.options != planned_by.targets[trial.target].options:
        missing = f"this version of {trial.target}"  # the running target would build the old request again
    if missing is None:
        return trial
    details = (*trial.details, f"{missing} is not running yet: esb apply")
    return replace(trial, verdict="untried", details=details, outputs=())


class Planning(Struct, frozen=True):
    """The configuration that plans a replay. With `as_sent` deliveries keep their stored content."""

    config: Config
    registry: Registry
    as_sent: bool = False

    async def try_all(
        self, items: Iterable[StoredItem], replanner: Replanner | None, mask: Mask, running: Config
    ) -> list[DeliveryTrial]:
        """Tries the items in a thread. The bus and the commands both plan a replay in this way."""
        trials = await asyncio.to_thread(list, try_stored(items, replanner, mask, as_sent=self.as_sent))
        return [_check_runs(trial, self.config, running) for trial in trials]


def _first_route(config: Config, item: StoredItem) -> str:
    """The route in which the planning of an item begins."""
    routes = (origin.route for origin in reversed(item.origins))
    return next((name for name in routes if name in config.routes.keys() - config.stopped_routes), item.message.route)


async def try_items(control: ControlBus, planning: Planning, items: Sequence[Selected]) -> list[DeliveryTrial]:
    """The trial of each item that still exists, in the same order."""
    bus, mask = control.require_bus(), build_mask(planning.config)
    stored = await control.query(
        read_stored, bus.store.folder, [(item.row, item.is_message) for item in items], planning.config
    )
    trials: list[DeliveryTrial] = []
    for route, group in groupby(stored, partial(_first_route, planning.config)):
        some = list(group)
        try:
            async with control.past_configs.open_rerun(planning.config, route, planning.registry) as replanner:
                trials += await planning.try_all(some, replanner, mask, bus.config)
        except ConfigUnavailable:
            trials += await planning.try_all(some, None, mask, bus.config)
    return trials
