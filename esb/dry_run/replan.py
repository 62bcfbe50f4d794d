"""Plans stored messages again with any configuration, through all staged steps. Nothing is stored or sent."""

from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from esb.clock import Clock
from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.specs.routes import RouteSpec
from esb.dry_run.replayed_requests import RecordedReplies, SideOutput, output_of, replay_requests
from esb.engine.routing.component_services import BusServices
from esb.engine.routing.guesses.guess_places import MadeGuess, add_maker
from esb.engine.routing.plan_context import DecisionLog, PlanListener, decode_decisions
from esb.engine.routing.plan_registry import compile_planners
from esb.engine.routing.planner import Planner
from esb.engine.routing.purpose import MissedRow
from esb.engine.routing.request_builders import RequestBuilders
from esb.engine.routing.route_compiler import RouteCompiler
from esb.engine.routing.row_use import noting_missed_rows
from esb.engine.staged.aggregation_state import Arrival, aggregate_alone, find_arrival
from esb.engine.staged.part_reader import PartReader
from esb.engine.staged.resume import plan_unsplit, read_body, replan, stored_message
from esb.engine.store.outbox.facts import Stage
from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.records import NewBody, NewDelivery, NewMessage
from esb.engine.store.staged.stages import OpenMessage, as_stored
from esb.errors import ConfigError, Invalid, MessageError, describe
from esb.message.guesses import WORK, Guess, call_with, noting_guesses
from esb.plugin.codecs import Codec
from esb.plugin.registry import Registry
from esb.plugin.remote_steps import ROUTE_PREFIX, Answer
from esb.plugin.watchdog import Watchdog

Codecs = Callable[[str, Mapping[str, Any]], Codec]
"""Returns a codec by its name and options."""


class ReplanResult(Struct, frozen=True):
    """The plan of a message in one route.

    `state` is "refused" when the sender would get an error, with the HTTP status in `reason`. `inner`: the parts of a
    split message, the messages for other routes, and copies that steps send aside (`tapped`). `cut`: there are more
    parts than were planned. `unread` is the stored message when planning did not need its file; `body` is empty
    then. `guesses` has each guess that the message has needed once, also the differences between the formats.

    Only a plan for a comparison has `outputs`, `keys` (those of idempotency), the key of the `group` that it joins,
    the kind (`made`) and the `headers` of its message, and called routes in `inner`."""

    route: str
    state: str
    reason: str = ""
    key: str | None = None
    body: bytes = b""
    deliveries: tuple[NewDelivery, ...] = ()
    inner: tuple[ReplanResult, ...] = ()
    trace: bytes = b""
    refusal: str = ""
    cut: bool = False
    uid: str = ""
    tapped: bool = False
    missed_rows: Sequence[MissedRow] = ()
    unread: OpenMessage | None = None
    guesses: Sequence[MadeGuess] = ()
    outputs: tuple[SideOutput, ...] = ()
    keys: tuple[object, ...] = ()
    group: str | None = None
    made: str = ""
    headers: Mapping[str, str] = {}
    event: OpenMessage | None = None
    """In a comparison: the message itself, if it is an event."""
    record: NewMessage | None = None
    """Outside a comparison: the message as it would be stored, before its first staged step."""

    def content(self, delivery: NewDelivery | None = None) -> bytes:
        """The bytes of a delivery, or of the message itself. Raises BodyDamaged and OSError."""
        if delivery is not None and delivery.body is not None:
            return delivery.body.data or b""
        return self.body if self.unread is None else read_body(self.unread)

    @property
    def code(self) -> str:
        """The code of the first error; "" when there is none."""
        errors = self.decision.errors
        return self.refusal or (errors[0].code if errors else "")

    @property
    def decision(self) -> DecisionLog:
        """The decision log: true cases, findings, and the step where the message ended."""
        return decode_decisions(self.trace)

    @property
    def lacks_reply(self) -> bool:
        """Whether this plan, or one that was made from it, has stopped at a reply that is not known."""
        return any(item.state == "unknown" for item in self.with_inner())

    def with_inner(self) -> Iterator[ReplanResult]:
        """Yields this plan and the plans of all messages that were made from it."""
        yield self
        for item in self.inner:
            yield from item.with_inner()


class Replanner:
    """Plans stored messages with one configuration. Each is planned in the calling thread."""

    def __init__(
        self,
        config: Config,
        planners: Mapping[str, Planner],
        codecs: Codecs,
        watchdog: Watchdog,
        *,
        services: BusServices | None = None,
    ) -> None:
        self.config = config
        self.requests = RequestBuilders(services)
        self.planners = planners
        self._codecs = codecs
        self.json = codecs("json", {})
        self.watchdog = watchdog

    def tree(self, body: bytes, media: str) -> Any:
        """Parses a delivered body as XML or JSON, for a comparison field by field. Returns None if that fails."""
        try:
            codec = self._codecs("xml", {}) if "xml" in media else self.json
            return codec.decode(body).tree
        except MessageError, ConfigError:
            return None

    def fields(self, body: bytes, media: str) -> Any:
        """Parses a delivered body as CSV, XML or JSON, by its media type. Returns None if that fails."""
        if "csv" not in media:
            return self.tree(body, media)
        try:
            return self._codecs("csv", {}).decode(body).tree
        except MessageError, ConfigError:
            return None

    def plan(
        self,
        row: OpenMessage,
        listener: PlanListener | None = None,
        each: Callable[[ReplanResult], bool] | None = None,
        *,
        to_compare: bool = False,
    ) -> ReplanResult:
        """Plans a stored message. For a split message the result has the first chunk of parts; with `each` it has none,
        and `each` gets the parts one by one, as long as it returns True. A plan `to_compare` runs called routes again,
        where any other uses their recorded replies.

        Raises KeyError for a route that the configuration does not have or that this machine cannot run, and for a part
        or an aggregated message that this configuration does not make. Raises BodyDamaged and OSError."""
        guesses: dict[object, MadeGuess] = {}

        def keep(guess: Guess) -> None:
            made = add_maker(guess)
            guesses.setdefault((made.key, made.guess.place), made)

        with noting_missed_rows() as missed, noting_guesses(keep):
            work = self.planners[row.route].work_on(row.uid)
            result = call_with(WORK, work, self._plan, row, listener, each, to_compare)
        return replace(result, missed_rows=missed, guesses=tuple(guesses.values()))

    def _plan(
        self,
        row: OpenMessage,
        listener: PlanListener | None,
        each: Callable[[ReplanResult], bool] | None,
        to_compare: bool,
    ) -> ReplanResult:
        planner = self.planners[row.route]
        if row.made == "part" and planner.route.split_index is None:
            raise KeyError("split")
        if row.made == "gathered" and not planner.route.has_staged_step(decode_decisions(row.trace).after):
            raise KeyError("gather")
        is_unread = row.body_file is not None and row.made not in ("part", "gathered") and planner.route.ignores_body
        data = b"" if is_unread else read_body(row)
        body = NewBody(data=data, size=row.size, media=row.media)
        message = stored_message(row, data)
        try:
            if row.made in ("part", "gathered"):
                owner = f"route {row.route}"
                new = self.watchdog.guard_in_thread(owner, row.size, replan, planner, row, data, self.json, listener)
                key = None
            else:
                plan = self.watchdog.guard_in_thread(
                    f"route {row.route}",
                    row.size,
                    planner.plan,
                    message,
                    body,
                    may_refuse=row.made == "source",
                    listener=listener,
                )
                new = plan.message
                key = plan.key.text if plan.key else None
        except Invalid as refusal:
            return ReplanResult(row.route, "refused", f"{refusal.status} {describe(refusal)}", refusal=refusal.code)
        recorded = {answer.about: answer for step in row.answers.values() for answer in step.values()}
        replies = {**row.recorded, **recorded}
        onward = _Continuation(self.planners, self.json, self.watchdog, replies, listener, each, to_compare)
        result = onward.result(new, key, data, replace(row, answers={}))
        return replace(result, unread=row) if is_unread else result


class _Continuation(Struct, frozen=True):
    """Simulates the steps that would run after a message is stored, such as splits, aggregations and requests, for it
    and for all messages made of it. `replies` are recorded replies by the fingerprint of their request.
    """

    planners: Mapping[str, Planner]
    json: Codec
    watchdog: Watchdog
    replies: Mapping[bytes, Answer]
    listener: PlanListener | None
    each: Callable[[ReplanResult], bool] | None
    to_compare: bool

    def result(self, new: NewMessage, key: str | None, data: bytes, row: OpenMessage | None = None) -> ReplanResult:
        """Runs the remaining steps of a message in a dry run, and returns the result.

        For a comparison, the result also has its outputs, its keys and its aggregation group.
        """
        result = self._continue(new, key, data, row)
        if not self.to_compare:
            return replace(result, record=new)
        kind = Stage.parse(new.stage).kind
        stops = kind == "remote" or (kind in ("fold", "fold-here") and new.made != "part")
        keys = new.once and new.once.text, new.part_key and new.part_key.text
        made_before = self._made_results(new.made_messages) if stops else ()
        return replace(
            result,
            inner=(*made_before, *result.inner),
            outputs=(*output_of(new), *result.outputs),
            keys=keys if any(keys) else (),
            group=self._group_of(new, row),
            made=new.made,
            headers=new.headers,
            event=as_stored(new, None) if new.made == "event" else None,
        )

    def _group_of(self, new: NewMessage, row: OpenMessage | None) -> str | None:
        """Returns the key of the group that the message would join in an aggregating step, or None.

        A dry run aggregates each message alone, so only this key shows that it would join other messages.
        """
        if Stage.parse(new.stage).kind not in ("fold", "fold-here"):
            return None
        planner = self.planners[new.route]
        found = find_arrival(planner, as_stored(new, row), self.json)
        if not isinstance(found, Arrival) or planner.route.steps[found.stop].step.of_parts:
            return None
        return found.name.key

    def _continue(self, new: NewMessage, key: str | None, data: bytes, row: OpenMessage | None) -> ReplanResult:
        if Stage.parse(new.stage).kind == "remote":
            return self._continue_requests(new, key, data, row)
        inner = self._made_results(new.made_messages)
        state = new.state
        reason = new.reason
        more = False
        if Stage.parse(new.stage).kind == "split":
            if whole := plan_unsplit(self.planners[new.route], as_stored(new, row), self.json, self.listener):
                result = self.result(whole, key, data, row)
                return replace(result, inner=(*inner, *result.inner))
            parts, error, more = self._split(new, row)
            inner += parts
            state, reason = ("split", "") if error is None else ("quarantined", describe(error))
        elif new.stage and new.made == "part":
            state = "gathered"  # with the other parts
        elif new.stage:
            return self._aggregate_alone(new, key, data, row)
        return ReplanResult(
            new.route,
            state,
            reason,
            key,
            data,
            tuple(new.deliveries),
            tuple(inner),
            new.trace,
            cut=more,
            uid=new.uid,
            tapped=new.made == "tap",
        )

    def _made_results(self, made: Iterable[NewMessage]) -> list[ReplanResult]:
        """Plans the messages that steps have made from the current one, such as parts or copies, without reporting to
        the listener.
        """
        quiet = replace(self, listener=None, each=None)
        return [quiet.result(item, item.once.text if item.once else None, item.body.data or b"") for item in made]

    def _continue_requests(
        self, new: NewMessage, key: str | None, data: bytes, row: OpenMessage | None
    ) -> ReplanResult:
        """Continues the dry run of a message that waits at a step with requests, using the recorded replies to the same
        requests.
        """
        inner: list[ReplanResult] = []
        replies = self._replies(inner)
        staged = as_stored(new, row)
        found = replay_requests(self.planners[new.route], staged, replies, self.json, self.listener)
        if found.new is None:
            reason = f"the reply of {' and '.join(found.unknown)}"
            result = ReplanResult(new.route, "unknown", reason, key, data, trace=new.trace, uid=new.uid)
        else:
            result = self.result(found.new, key, data, replace(as_stored(found.new, staged), answers=found.answers))
        return replace(result, inner=(*inner, *result.inner), outputs=(*replies.requests, *result.outputs))

    def _replies(self, inner: list[ReplanResult]) -> RecordedReplies:
        """Returns the object that answers the requests of one step from recorded replies. In a comparison it adds the
        plans of called routes and of copies to `inner`.
        """

        def follow(made: NewMessage) -> Answer | None:
            [result] = self._made_results([made])
            inner.append(result)
            return _reply_of(result, self.planners[made.route].spec)

        return RecordedReplies(self.replies, follow if self.to_compare else None)

    def _aggregate_alone(self, new: NewMessage, key: str | None, data: bytes, row: OpenMessage | None) -> ReplanResult:
        """Continues the dry run of a message that waits at an aggregating step, as if no other message joined it."""
        [progress], made = aggregate_alone(self.planners[new.route], [as_stored(new, row)], self.json, self.listener)
        inner = self._made_results((*progress.made, *made))
        outputs = output_of(replace(new, answer=progress.answer)) if self.to_compare else ()
        return ReplanResult(
            new.route,
            progress.state,
            "" if progress.state == "gathered" else progress.reason,
            key,
            data,
            tuple(progress.deliveries),
            tuple(inner),
            progress.trace or new.trace,
            uid=new.uid,
            outputs=outputs,
        )

    def _aggregate_parts(self, parts: Sequence[NewMessage]) -> list[ReplanResult]:
        """Aggregates the parts of a split message, and plans the resulting messages. There are none if any part is
        held.
        """
        if any(part.state in HELD_STATES for part in parts):
            return []
        rows = [row for row in map(self._after_requests, parts) if row is not None and row.stage]
        return self._made_results(
            aggregate_alone(self.planners[rows[0].route], rows, self.json, self.listener)[1] if rows else ()
        )

    def _after_requests(self, part: NewMessage) -> OpenMessage | None:
        """Runs a part of a split message through the steps that send requests, with recorded replies, and returns it.

        Returns None when a reply is not known.
        """
        row = as_stored(part, None)
        while Stage.parse(row.stage).kind == "remote":
            found = replay_requests(self.planners[row.route], row, self._replies([]), self.json, None)
            if found.new is None:
                return None
            row = replace(as_stored(found.new, row), answers=found.answers)
        return row

    def _split(self, new: NewMessage, row: OpenMessage | None) -> tuple[list[ReplanResult], MessageError | None, bool]:
        """Splits a message and plans its parts.

        Returns the plans, the error that ended the input, and whether there are more parts. Without `each`, only the
        first chunk of parts is planned. With it, `each` gets the parts, and only aggregated messages are returned.
        """
        cut = PartReader(self.planners[new.route], as_stored(new, row), self.json, self.watchdog, self.listener)
        error = cut.start(0)
        finished = False
        staged: list[NewMessage] = []
        joins_whole = self.planners[new.route].route.joins_whole
        while error is None and not finished:
            made, error, finished = cut.next_chunk()
            staged += [part for part in made if part.stage or (joins_whole and part.state in HELD_STATES)]
            parts = self._made_results(made)
            if self.each is None:
                whole = self._aggregate_parts(staged) if error is None else []
                return [*parts, *whole], error, error is None and not finished
            if not all(self.each(part) for part in parts):
                return self._aggregate_parts(staged), None, True
        return self._aggregate_parts(staged) if error is None else [], error, False


def _reply_of(called: ReplanResult, route: RouteSpec) -> Answer | None:
    """The reply that the caller of a route gets; None when it depends on another system."""
    plans = list(with_successors(called))
    awaited = route.call_reply.target
    replying = [plan for plan in plans if awaited in (None, f"{ROUTE_PREFIX}{plan.route}")]
    replies = (item.reply for plan in replying for item in plan.outputs if item.reply and item.reply.to is None)
    is_pending = awaited is not None or any(plan.state == "unknown" for plan in plans)
    return next(replies, None if is_pending else Answer(reason="it ended without a reply"))


def with_successors(result: ReplanResult) -> Iterator[ReplanResult]:
    """Yields the plan of a message, and those of all messages that were made from it, except for calls to other
    routes.
    """
    yield result
    for item in result.inner:
        if item.made != "call":
            yield from with_successors(item)


@asynccontextmanager
async def open_replanner(
    config: Config, registry: Registry, clock: Clock, watchdog: Watchdog, only: Collection[str] | None = None
) -> AsyncIterator[Replanner]:
    """Opens the steps of a configuration for the duration of the block, but not its sources and targets. `only` limits
    this to some routes and the routes that their messages enter. Raises ConfigError."""
    async with AsyncExitStack() as stack:
        services = await stack.enter_async_context(BusServices(config, registry, clock))
        compiler = RouteCompiler(config, services.environment, services.open, stack, services.numberings)
        asked = config if only is None else replace(config, routes=_with_entered_routes(config, only))
        planners = await compile_planners(asked, compiler, services.zone)
        yield Replanner(config, planners, services.codec, watchdog, services=services)


@asynccontextmanager
async def open_watched_replanner(
    config: Config, registry: Registry, clock: Clock, only: Collection[str] | None = None
) -> AsyncIterator[Replanner]:
    """Opens a `Replanner` for the duration of the block, with its own watchdog for the time limit of steps."""
    watchdog = Watchdog(float(config.bus.step_timeout))
    with watchdog.watching():
        async with open_replanner(config, registry, clock, watchdog, only) as replanner:
            yield replanner


def _with_entered_routes(config: Config, names: Collection[str]) -> dict[str, RouteSpec]:
    """These routes and the routes that their messages may enter, in the order of the configuration."""
    found = RouteGraph(config.routes, without=("topic",)).paths(names)  # a plan ends at an event
    return {name: spec for name, spec in config.routes.items() if name in found}
