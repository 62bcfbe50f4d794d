"""The rules for targets: the result of `deliver` must agree with the peer's record."""

import asyncio
import re
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Coroutine, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from functools import partial
from typing import Any, Final

import msgspec
from msgspec import field
from msgspec.structs import asdict, replace

from esb.config.lost_responses import is_repeat_harmless, takes_id_header
from esb.engine.delivery.delivery_builder import compile_templates
from esb.engine.routing.compiled_route import fill_template
from esb.engine.routing.component_services import BusServices
from esb.errors import DeliveryError, MaybeSent, MessageError, Rejected, Throttled, Unauthorized, Unavailable
from esb.message.exchange import Exchange
from esb.message.ids import new_uid
from esb.message.message import Delivery, Headers, Message
from esb.plugin.renames import describe_fault
from esb.plugin.samples import Move, Script
from esb.plugin.targets import BatchTarget, Receipt
from esb.testing.no_connections import refuse_connections
from esb.testing.plugin_checks.findings import NotTried, Violation
from esb.testing.plugin_checks.trial import ENDS, LOGIN, NO_SERVER, ComponentTrial, NotOpened
from esb.testing.plugin_checks.waiting import END_S, QUIET_S, WORK_S, wait_until

RETURNS: Final = "a delivery returns, or raises a DeliveryError"
ONCE: Final = "the peer gets each message once"
NO_PEER: Final = "its sample has no target_peer"
UNANSWERED: Final = ("silence", "late", "other", "close")
AT_ONCE: Final = 4
RETRY_DELAYS_S: Final = (0.05, 1.0, 2.0, 4.0, 8.0, 15.0)
MAX_DEAD_ATTEMPTS: Final = 3
"""A target that had this many connections and fails as often after a restart tries them one by one."""

MOVE_RULES: Final[Mapping[Move, tuple[str, tuple[type[DeliveryError], ...]]]] = {
    "no": ("a refusal is Rejected", (Rejected,)),
    "later": ("a refusal for now is Throttled or Unavailable", (Throttled, Unavailable)),
    "silence": ("no answer is MaybeSent", (MaybeSent,)),
    "close": ("a connection that ends after sending is MaybeSent", (MaybeSent,)),
    "other": ("the answer to another message is MaybeSent", (MaybeSent,)),
}
"""The rule for each move of the peer, and the errors that satisfy it."""
_HINT: Final = 'Send delivery.id with each attempt, or declare idempotent as "yes" or "no"'
_FIELDS_WITH_ID: Final = ("id", "message_id", "values")


class WatchedDelivery(Delivery, frozen=True, kw_only=True):
    """A delivery that notes when its id is read, directly or in a filled template. Its copies share the notes.

    The peer's record alone cannot prove `idempotent="by id"`. A right target may hash the id, add the time, or send the
    id in a header that its peer does not record.
    """

    id_reads: list[str] = field(default_factory=list)

    @classmethod
    def of(cls, delivery: Delivery) -> WatchedDelivery:
        return cls(**asdict(delivery))

    def __getattribute__(self, name: str) -> Any:
        value = super().__getattribute__(name)
        if name in _FIELDS_WITH_ID and super().__getattribute__("message_id") in str(value):
            self.id_reads.append(name)
        return value


def compare_attempts(delivery_id: str, first: Sequence[bytes], repeat: Sequence[bytes], *, is_read: bool) -> str:
    """Describes the id in the messages that the peer got in two attempts. Raises Violation if the id changes."""
    if not first or not repeat:
        return '"by id" is not confirmed: no peer has recorded both attempts'
    first_ids = _find_ids(delivery_id, first)
    repeat_ids = _find_ids(delivery_id, repeat)
    if first_ids & repeat_ids:
        return "the peer gets the same id"
    if first_ids and repeat_ids:
        raise Violation(f"the id {min(first_ids)!r} became {min(repeat_ids)!r}. {_HINT}")
    if is_read or first_ids or repeat_ids:
        return '"by id" is not confirmed: the id is not in both records of the peer'
    if not any(message in first for message in repeat):
        raise Violation(f"it never reads the id, and {first[0]!r:.60} became {repeat[0]!r:.60}. {_HINT}")
    return '"by id" is not confirmed: it never reads the id, so the body must have one'


def _find_ids(delivery_id: str, messages: Sequence[bytes]) -> set[str]:
    """Finds the id in the messages, together with the number of an attempt behind it, such as `-2`."""
    pattern = re.escape(delivery_id) + r"(?:[-_]\d\b)?"
    return set(re.findall(pattern, repr(messages)))  # some peers record strings or objects


class TargetSession:
    """A target under `esb plugin check`: the open target, and the script of the simulated server to which it delivers.

    A result is the error of a delivery; None when it was delivered.
    """

    def __init__(self, trial: ComponentTrial, services: BusServices, target: Any, script: Script) -> None:
        self.target = target
        self.script = script
        self.count = 0
        self._trial = trial
        self._services = services
        self._spec = trial.spec(services.config)

    @property
    def may_repeat(self) -> bool:
        """Whether a message that arrives twice does no harm."""
        return is_repeat_harmless(self._trial.component, self._spec.options)

    @property
    def concurrency(self) -> int:
        return 1 if self._trial.component.blocking else int(self._spec.concurrency)

    @property
    def arrived(self) -> list[bytes]:
        """The messages that the peer has recorded so far."""
        return [message for message, _ in self.script.seen]

    def new_delivery(self) -> Delivery:
        """The next delivery, with a body of the sample and an id of its own."""
        now = time.time()
        body = self._trial.body(self.count)
        uid, self.count = new_uid(now), self.count + 1
        return Delivery(
            id=f"{uid}.{self._spec.name}",
            message_id=uid,
            route="check",
            target=self._spec.name,
            created=now,
            content=body,
            size=len(body),
            media_type=self._trial.sample.media_type,
            values=self._values(uid, body, now),
        )

    def _values(self, uid: str, body: bytes, now: float) -> dict[str, str]:
        """Fills the templates in the target's options from a message. The ID stands in for any value that the message
        lacks.
        """
        tree: Any = body
        with suppress(ValueError):
            tree = msgspec.json.decode(body)
        message = Message(uid=uid, route="check", accepted_at=now, body=tree, raw=body, headers=Headers({}), source={})
        values = {}
        for path, (program, quote) in compile_templates(
            self._spec, self._services.environment.compile_template
        ).items():
            try:
                values[path] = str(self._services.template(program.text).fill(message, quote))
            except MessageError:
                values[path] = fill_template(program, quote, defaultdict(lambda: uid))
        return values

    async def deliver(self, delivery: Delivery | None = None, seconds: float = WORK_S) -> DeliveryError | None:
        """Calls the target as the bus does, and returns its error or None. The call times out after `seconds`, or soon
        after the simulated server has decided not to answer.
        """
        delivery = delivery or self.new_delivery()
        result = await self.call(self.target.deliver(delivery), delivery, seconds)
        return self.judge(result)

    async def call(self, call: Coroutine[Any, Any, Any], delivery: Delivery, seconds: float = WORK_S) -> Any:
        """Runs a delivery call of the target with a timeout, and returns its result or its error."""
        seen = self.script.seen
        before = len(self.script.seen)
        task = self._trial.observer.start(call)
        if await wait_until(lambda: task.done() or any(move in UNANSWERED for _, move in seen[before:]), seconds):
            await wait_until(task.done, QUIET_S)
        is_late = not task.done()
        if is_late:
            await self._trial.cancel(task)
        self._trial.observer.show("the address of the exchange", delivery.exchange.address)
        if task.cancelled():
            return Unavailable("timeout before sending") if delivery.exchange.is_unsent else MaybeSent("timeout")
        if is_late and task.exception() is None and all(move != "yes" for _, move in seen[before:]):
            raise Violation("it was cancelled and returned, which counts as delivered", ENDS)
        return task.exception() or task.result()

    def judge(self, result: object) -> DeliveryError | None:
        """Checks the result of a delivery. Returns its DeliveryError, or None for a success. Raises Violation for any
        other result or error.
        """
        if isinstance(result, DeliveryError):
            self._trial.observer.show("an error", result, result.evidence)
            return result
        if isinstance(result, BaseException):
            self._trial.observer.show("an error", result)
            raise Violation(f"{self._trial.fault(result)} (translate foreign errors)")
        if isinstance(result, Receipt):
            self._trial.observer.show("a note", result.note)
            self._trial.observer.show("a reply", result.reply)
        elif result is not None:
            raise Violation(f"it returned {type(result).__name__}, not a Receipt or None")
        return None

    async def deliver_accepted(self) -> None:
        """Delivers a message that the simulated server accepts, and raises Violation unless the target reports success.

        A target may fail a few times before it sends it.
        """
        delivery = self.new_delivery()
        before = len(self.script.seen)
        for attempt in range(1, 20):
            error = await self.deliver(replace(delivery, attempt=attempt, exchange=Exchange()))
            if not isinstance(error, Unavailable) or len(self.script.seen) > before:
                break
            await asyncio.sleep(attempt * 0.02)
        if error is not None:
            raise Violation(f"a message that the peer accepts ends as {_spell(error)}")


def _spell(error: DeliveryError | None) -> str:
    return "delivered" if error is None else describe_fault(error)


@asynccontextmanager
async def open_target_session(
    trial: ComponentTrial,
    *moves: Move,
    refused: list[Any] | None = None,
    wrong_login: bool = False,
    options: Mapping[str, Any] = {},
) -> AsyncIterator[TargetSession]:
    """Opens the target under check for the duration of the block: against a new peer, or with its example if it has no
    peer.

    With `refused` no connection succeeds, and that list gets the addresses. `options` are added to the target's
    options.
    """
    trial.report.require_chosen()
    script = Script(trial.new_folder(), *moves)
    peer = trial.sample.target_peer
    async with trial.peer(partial(peer, script)) if peer else nullcontext() as of_peer:
        if wrong_login:
            trial.spoil_login(script.folder)
        services = trial.configure(script.folder, {**(of_peer or {}), **options} if options else of_peer)
        is_free = trial.request.connect and peer is None and refused is None
        with nullcontext() if is_free else refuse_connections(refused, loopback=bool(peer) and refused is None):
            async with trial.opened(services) as target:
                yield TargetSession(trial, services, target, script)


async def check_target(trial: ComponentTrial) -> None:
    """Tries the rules for targets."""
    report = trial.report
    if trial.component.targets is not None:
        report.skip(RETURNS, "it is a group: its members deliver")
        return
    with report.rule(RETURNS) as seen:
        async with open_target_session(trial) as session:
            seen.append(_spell(await session.deliver(seconds=WORK_S if trial.sample.target_peer else END_S)))
        await trial.mark_resources()
    with report.rule("a repeat with the same id is accepted too") as seen:
        seen.append(await _try_repeat(trial))
    with report.rule("a peer that cannot be reached is Unavailable"):
        await _try_unreachable(trial)
    if trial.request.server:
        await _check_real_server(trial)
    elif trial.sample.target_peer is None:
        hint = "" if trial.request.connect else ". With a test system in the example, add --connect"
        report.skip("nothing is lost or sent twice", NO_PEER + hint)
    else:
        await _check_moves(trial)
    with report.rule(ENDS):
        async with open_target_session(trial) as session:
            task = trial.observer.start(session.target.deliver(session.new_delivery()))
            await asyncio.sleep(0)
            await trial.cancel(task)
            session.judge(None if task.cancelled() else task.exception())


async def _check_real_server(trial: ComponentTrial) -> None:
    with trial.report.rule("the server accepts its messages, also several at once"):
        try:
            async with open_target_session(trial) as session:
                errors = await asyncio.gather(*(session.deliver() for _ in range(min(AT_ONCE, session.concurrency))))
        except NotOpened as error:
            raise Violation(str(error)) from error
        if failure := next(filter(None, errors), None):
            raise Violation(_spell(failure))
    with trial.report.rule(LOGIN):
        if trial.sample.login and not re.search(
            rf"secret:{re.escape(trial.sample.login)}(?![\w.-])", trial.request.server
        ):
            raise NotTried(f"the options of the server have no secret:{trial.sample.login}")
        await _try_login(trial)
    trial.report.skip(
        "nothing is lost or sent twice",
        "a real server makes no moves, such as refusing or staying silent. Check without --server too",
    )


async def _check_moves(trial: ComponentTrial) -> None:
    first: TargetSession | None = None
    with trial.report.rule(ONCE, is_basic=True):
        first = await _try_accepted(trial)
    for move, (rule, expected) in MOVE_RULES.items():
        with trial.report.rule(rule):
            await _try_move(trial, move, expected)
    with trial.report.rule("a late answer is not taken for the next message"):
        await _try_late(trial)
    if first is not None and isinstance(first.target, BatchTarget):
        with trial.report.rule("a refused batch does not count as delivered"):
            await _try_batch(trial)
    with trial.report.rule("it delivers again after a restart of the peer"):
        if first is not None and first.script.server is None:
            raise NotTried(NO_SERVER)
        await _try_restart(trial)
    with trial.report.rule(LOGIN):
        await _try_login(trial)


async def _try_repeat(trial: ComponentTrial) -> str:
    """Delivers one message twice. For a target that declares "by id", describes the id that its peer got."""
    async with open_target_session(trial, options=_options_for_id(trial)) as session:
        seconds = WORK_S if trial.sample.target_peer else 1.0
        plain = session.new_delivery()
        delivery = WatchedDelivery.of(plain)
        if error := await session.deliver(delivery, seconds):
            raise NotTried(f"the first attempt ends as {type(error).__name__}")
        first = session.arrived
        repeat = replace(delivery, attempt=2, maybe_sent=True, exchange=Exchange())
        error = await session.deliver(repeat, seconds)
        if isinstance(error, Rejected):
            raise Violation(_spell(error))
        if trial.component.idempotent != "by id":
            return ""
        return compare_attempts(plain.id, first, session.arrived[len(first) :], is_read=bool(delivery.id_reads))


def _options_for_id(trial: ComponentTrial) -> dict[str, str]:
    """Returns the option `id_header` for a target that sends the delivery id only when a header is named for it.

    A target with the option `headers` only has to send its id then.
    """
    if takes_id_header(trial.component) and trial.sample.target_peer and "id_header" not in trial.sample.options:
        return {"id_header": "Idempotency-Key"}
    return {}


async def _deliver_one(opening: AbstractAsyncContextManager[TargetSession], seconds: float) -> BaseException | None:
    """Opens a target and delivers one message. Returns the error of the opening or of the delivery, or None."""
    try:
        async with opening as session:
            return await session.deliver(seconds=seconds)
    except NotOpened as failure:
        return failure.__cause__


async def _try_unreachable(trial: ComponentTrial) -> None:
    refused: list[Any] = []
    error = await _deliver_one(open_target_session(trial, refused=refused), END_S)
    if not refused:
        raise NotTried("it opens no connection with Python's sockets")
    if not isinstance(error, Unavailable):
        raise Violation("it counts as delivered" if error is None else f"nothing was sent, but {trial.fault(error)}")


async def _try_accepted(trial: ComponentTrial) -> TargetSession:
    try:
        async with open_target_session(trial) as session:
            for _ in range(3):
                await session.deliver_accepted()
            await wait_until(lambda: len(session.script.seen) >= session.count, END_S)
            await wait_until(lambda: len(session.script.seen) > session.count, QUIET_S)
    except NotOpened as error:
        raise Violation(f"the peer runs, but {error}") from error
    if (arrived := len(session.script.seen)) != session.count:
        effect = "lost" if arrived < session.count else "sent twice"
        raise Violation(f"{effect}: {session.count} messages count as delivered, and the peer got {arrived}")
    return session


def _require_move(trial: ComponentTrial, move: Move) -> None:
    if move not in trial.sample.moves:
        raise NotTried(f'its peer has no move "{move}"')


async def _try_move(trial: ComponentTrial, move: Move, expected: tuple[type[DeliveryError], ...]) -> None:
    """Lets the simulated server react to a delivery as `move` says, and checks the error that the target reports. The
    next delivery must succeed.
    """
    _require_move(trial, move)
    async with open_target_session(trial, move) as session:
        error = await session.deliver()
        moves = [made for _, made in session.script.seen]
        is_free = session.may_repeat and move in UNANSWERED
        if len(moves) > 1 and move in UNANSWERED and not is_free:
            raise Violation(f"sent twice: the peer got the message {len(moves)} times in one attempt")
        if error is None and (moves[-1:] != ["yes"] or move == "no"):
            raise Violation(f'lost: the move of the peer is "{move}", and the message counts as delivered')
        if not moves:
            raise Violation(f"the peer got nothing: {_spell(error)}")
        if error is not None and not isinstance(error, (*expected, Unavailable) if is_free else expected):
            raise Violation(f'the peer got the message and its move is "{move}", but it ends as {_spell(error)}')
        await session.deliver_accepted()


async def _try_late(trial: ComponentTrial) -> None:
    """Checks that a target does not take a late acknowledgement for that of the next message.

    Lets the acceptance of the first message arrive while the target waits for the response to the second.
    """
    _require_move(trial, "late")
    second: Move = "no" if "no" in trial.sample.moves else "silence"
    _require_move(trial, second)
    async with open_target_session(trial, "late", second) as session:
        try:
            if await session.deliver() is None:
                raise Violation("lost: the message counts as delivered before the peer has answered")
            asyncio.get_running_loop().call_later(0.05, session.script.overdue.set)
            if await session.deliver() is None:
                raise Violation(f'lost: the next message counts as delivered, but the move of the peer is "{second}"')
        finally:
            session.script.overdue.set()


async def _try_batch(trial: ComponentTrial) -> None:
    _require_move(trial, "no")
    refusals: list[Move] = ["no"] * 9
    async with open_target_session(trial, *refusals) as session:
        batch = [session.new_delivery(), session.new_delivery()]
        results = await session.call(session.target.deliver_many(batch), batch[0])
        results = [results] * 2 if isinstance(results, BaseException) else list(results or ())
        if len(results) != len(batch):
            raise Violation(f"{len(results)} results for {len(batch)} deliveries")
        if None in [session.judge(result) for result in results]:
            raise Violation("lost: the peer refuses everything, and a message counts as delivered")


async def _try_restart(trial: ComponentTrial) -> None:
    """Checks that a target delivers again after its peer has restarted, and all its idle connections have died."""
    async with open_target_session(trial) as session:
        if (server := session.script.server) is None:
            raise NotTried(NO_SERVER)
        await asyncio.gather(*(session.deliver() for _ in range(min(AT_ONCE, session.concurrency))))
        connections = trial.observer.connections
        before = len(session.script.seen)
        await server.stop()
        await server.start()
        delivery = session.new_delivery()
        for attempt, delay_s in enumerate(RETRY_DELAYS_S, 1):
            await asyncio.sleep(delay_s)
            error = await session.deliver(replace(delivery, attempt=attempt, exchange=Exchange()))
            if not isinstance(error, (Unavailable, MaybeSent, Throttled)):
                break
            if MAX_DEAD_ATTEMPTS <= attempt <= connections:
                problem = f"it had {connections} connections, and {attempt} attempts fail"
                raise Violation(f"{problem}. Close the idle ones when one has failed, as ClientPool does")
        if error is not None:
            raise Violation(f"the peer runs again, but attempt {attempt} ends as {_spell(error)}")
        if not await wait_until(lambda: len(session.script.seen) > before, END_S):
            raise Violation("lost: the message counts as delivered, and the peer got nothing")


async def _try_login(trial: ComponentTrial) -> None:
    trial.require_login()
    error = await _deliver_one(open_target_session(trial, wrong_login=True), WORK_S)
    if not isinstance(error, Unauthorized):
        raise Violation(f"with a wrong secret it ends as {'delivered' if error is None else trial.fault(error)}")
