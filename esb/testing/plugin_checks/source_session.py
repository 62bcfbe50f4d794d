"""A source under check: runs it as the bus does, against its peer and a scripted `accept`."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn

from msgspec import Struct

from esb.config.lint.fields.given_fields import fields_of_source
from esb.config.model import Config
from esb.engine.routing.component_services import BusServices, Health, StoreAccess
from esb.errors import Busy, EsbError, MessageError, describe
from esb.plugin.component import ANY_FIELD, Component
from esb.plugin.samples import SourcePeer, Verdict
from esb.plugin.sources import Accepted, Incoming, PlanResult
from esb.testing.no_connections import refuse_connections
from esb.testing.plugin_checks.findings import Violation
from esb.testing.plugin_checks.trial import ComponentTrial
from esb.testing.plugin_checks.waiting import WORK_S, wait_until

RUNS: Final = "it runs until it is cancelled"
REOPEN_S: Final = 0.05

Sending = asyncio.Future[Verdict]


class OfferedMessage(Struct, frozen=True):
    """A message as a source has passed it to `accept`. `claim` is its `source_id`, or its position."""

    body: bytes
    claim: str | None
    once: str | None


class ScriptedAccept:
    """A double for `accept`, by which a check decides what happens to the messages of a source.

    It waits while `gate` is closed. Then it raises `error` if there is one, or stores the message. An offer in
    `invalid` is always refused. `texts` has the metadata of all messages. With `room` it is busy once that many are
    stored. `crash` is called once after a message is stored, and that call of `accept` is cancelled. `screen` sees each
    message with its body, and may return an error for it.
    """

    def __init__(self) -> None:
        self.screen: Callable[[Incoming, bytes], EsbError | None] = lambda message, body: None
        self.gate = asyncio.Event()
        self.gate.set()
        self.error: EsbError | None = None
        self.invalid: dict[OfferedMessage, EsbError] = {}
        self.room: int | None = None
        self.crash: Callable[[], object] | None = None
        self.offers: list[OfferedMessage] = []
        self.refused: list[OfferedMessage] = []
        self.stored: list[OfferedMessage] = []
        self.texts: list[object] = []
        self.may_differ = False
        self.source_fields: set[str] = set()
        self.last_checkpoint: bytes | None = None
        self._positions: dict[str, int] = {}

    async def __call__(self, message: Incoming, /) -> Accepted:
        return await self._accept(message, can_reject=True)

    async def many(self, messages: Sequence[Incoming], /) -> Sequence[Accepted | Exception]:
        results: list[Accepted | Exception] = []
        earlier: EsbError | None = None
        for message in messages:
            has_position = message.position is not None
            try:
                results.append(await self._accept(message, message.can_reject and not has_position, earlier))
            except EsbError as error:
                results.append(error)
                if (has_position or message.in_order) and not isinstance(error, MessageError):
                    earlier = error
        return results

    async def checkpoint(self, source: str, name: str) -> bytes | None:
        """The cursor of the last stored message."""
        return None if name else self.last_checkpoint

    async def save_checkpoint(self, source: str, checkpoint: bytes) -> None:
        """Stores a cursor without a message."""
        self.last_checkpoint = checkpoint

    async def positions(self, source: str, /) -> Mapping[str, int]:
        """The offset of the last stored message of each partition."""
        return dict(self._positions)

    async def _accept(self, message: Incoming, can_reject: bool, earlier: EsbError | None = None) -> Accepted:
        position = message.position
        claim = message.source_id if position is None else f"{position.partition}@{position.offset}"
        offer = OfferedMessage(await _read_body(message), claim, message.once)
        self.offers.append(offer)
        self.may_differ |= message.may_differ
        self.texts += [message.about, message.source_id, message.once, message.caller]
        self.source_fields.update(message.about)
        await self.gate.wait()
        await asyncio.sleep(0.001)  # a source that repeats at once must not keep the check from running
        error = earlier or self.error or self.invalid.get(offer) or self.screen(message, offer.body)
        if self.room is not None and len(self.stored) >= self.room:
            error = Busy("check", retry_after=0.05)
        if error is not None and (can_reject or not isinstance(error, MessageError)):
            self.refused.append(offer)
            raise error.with_traceback(None)
        self.stored.append(offer)
        self.last_checkpoint = message.checkpoint or self.last_checkpoint
        if position is not None:
            self._positions[position.partition] = position.offset
        if (crash := self.crash) is not None:
            self.crash = None
            crash()
            raise asyncio.CancelledError
        if message.on_stored is not None:
            message.on_stored()
        return Accepted(id=f"check-{len(self.stored)}", planned=_planned)


async def _planned() -> PlanResult:
    return PlanResult(state="open")


async def _read_body(message: Incoming) -> bytes:
    if isinstance(message.body, Path):
        return await asyncio.to_thread(message.body.read_bytes)
    return message.body if isinstance(message.body, bytes) else b"".join([chunk async for chunk in message.body])


class SourceSession:
    """A running source and its peer. After an error that the bus expects, the source is opened again; `failure` is the
    last such error. `is_stopping` is set before the source is cancelled."""

    def __init__(self, trial: ComponentTrial, peer: SourcePeer | None, accept: ScriptedAccept) -> None:
        self.accept = accept
        self.failure: Exception | None = None
        self.violation: Violation | None = None
        self.is_stopping = False
        self.sendings: list[Sending] = []
        self._trial = trial
        self.peer = peer
        self.healths: Mapping[str, Health] = {}
        self.openings = 0
        self.rereads: bool | None = None
        self._older_checkpoint: bytes | None = None
        self._is_crashing = False

    async def run(self, services: BusServices) -> None:
        """Runs the source as the bus does."""
        self.healths = services.healths
        self._task = asyncio.current_task()
        self.rereads = self._trial.spec(services.config).rereads
        while not self.is_stopping and self.violation is None:
            if self._older_checkpoint is not None:
                self.accept.last_checkpoint = self._older_checkpoint
                self._older_checkpoint = None
            try:
                async with self._trial.open(services) as source:
                    self.openings += 1
                    await source.run(self.accept)
            except asyncio.CancelledError:
                if self.is_stopping or not self._is_crashing:
                    raise
            except (EsbError, OSError) as error:
                self.failure = error
                self._trial.observer.show("an error", error)
            except Exception as error:
                self.violation = Violation(f"{self._trial.fault(error)} (translate foreign errors)")
            else:
                if not (self.is_stopping or self._is_crashing):
                    self.violation = Violation("it ended by itself", RUNS)
            if self._is_crashing and self._task is not None:
                self._is_crashing = False
                self._task.uncancel()
            await asyncio.sleep(0 if self.is_stopping else REOPEN_S)

    def reopen(self, checkpoint: bytes | None = None) -> None:
        """Cancels the source, which is then opened again, with this checkpoint if one is given."""
        self._older_checkpoint = checkpoint
        assert self._task is not None
        self._is_crashing = True
        self._task.cancel()

    @property
    def reports_trouble(self) -> bool:
        """Whether the source says that it is down or degraded."""
        return any(health.state != "up" for health in self.healths.values())

    def send(self, body: bytes | None = None) -> Sending:
        """Lets the simulated sender send this body to the source under check, or else the next body of the sample."""
        assert self.peer is not None
        body = self._trial.body(len(self.sendings)) if body is None else body
        self.sendings.append(asyncio.ensure_future(self.peer.send(body)))
        return self.sendings[-1]

    async def expect(self, condition: Callable[[], object], problem: str) -> None:
        """Waits for a condition. Raises Violation with the problem when it does not come."""
        await wait_until(lambda: self.violation or condition(), WORK_S)
        if self.violation is not None:
            raise self.violation
        if not condition():
            raise Violation(self._with_failure(problem))

    def verdict(self, sending: Sending) -> Verdict | None:
        """Returns the answer that the simulated sender has got from the source under check; None while it waits."""
        if not sending.done():
            return None
        if (error := sending.exception()) is not None:
            raise Violation(self._with_failure(f"the peer cannot send message {len(self.sendings)}: {describe(error)}"))
        return sending.result()

    async def offered(self, sending: Sending, before: int = 0) -> None:
        """Waits until the source under check has passed the message of its simulated sender to `accept`."""
        offers = self.accept.offers
        await self.expect(lambda: len(offers) > before or sending.done(), "the message does not reach accept")
        verdict = self.verdict(sending) if len(offers) == before else None
        if verdict and self.acknowledges:
            problem = "lost: it is acknowledged" if verdict == "yes" else f'the peer hears "{verdict}"'
            raise Violation(self._with_failure(f"{problem}, but the message has not reached accept"))
        await self.expect(lambda: len(offers) > before, "the message does not reach accept")

    async def acknowledged(self, sending: Sending, before: int) -> None:
        """Waits until the message is stored and acknowledged. `before` messages were stored before it."""
        await self.expect(sending.done, "a message that accept takes is not acknowledged")
        verdict = self.verdict(sending)
        if not self.acknowledges:
            await self.expect(lambda: len(self.accept.stored) > before, "lost: the message is not stored")
        elif verdict != "yes":
            raise Violation(self._with_failure(f'accept takes the message, but the peer hears "{verdict}"'))
        elif len(self.accept.stored) <= before:
            raise Violation("lost: the message is acknowledged, but not stored")

    @property
    def acknowledges(self) -> bool:
        return bool(self._trial.sample.verdicts)

    def _with_failure(self, problem: str) -> str:
        return problem if self.failure is None else f"{problem}; the source failed: {describe(self.failure)}"


def _check_source_fields(config: Config, component: Component[Any], given: set[str]) -> None:
    """Raises Violation for a field of `Incoming.about` that the source does not declare."""
    sources = (
        spec for route in config.routes.values() for spec in route.sources if spec.component.name == component.name
    )
    declared = {name.partition(".")[0] for spec in sources for name in fields_of_source(spec)}
    others = sorted(given - declared)
    if ANY_FIELD not in declared and others:
        raise Violation(f"it gives source.{others[0]}, which its source_fields does not name")


def _refuse_subscription(name: str) -> NoReturn:
    raise EsbError("the events of topics need a running bus")


@asynccontextmanager
async def open_session(
    trial: ComponentTrial, *, wrong_login: bool = False, accept: ScriptedAccept | None = None
) -> AsyncIterator[SourceSession]:
    """Runs the source under check for the duration of the block: against a new peer, or with its example if it has no
    peer.
    """
    trial.report.require_chosen()
    folder = trial.new_folder()
    start = trial.sample.source_peer
    async with trial.peer(partial(start, folder)) if start else nullcontext() as peer:
        session = SourceSession(trial, peer, accept or ScriptedAccept())
        if wrong_login:
            trial.spoil_login(folder)
        given: tuple[Any, ...] = (None, {}) if peer is None else (peer.options, peer.sections)
        saved = session.accept
        store = StoreAccess(
            checkpoint=saved.checkpoint, save_checkpoint=saved.save_checkpoint, positions=saved.positions
        )
        services = trial.configure(folder, *given, store=store)  # type: ignore[misc]
        services.subscriptions = _refuse_subscription
        with nullcontext() if trial.request.connect and not peer else refuse_connections(loopback=bool(peer)):
            async with trial.running(services, session.run(services)):
                try:
                    await session.expect(lambda: session.openings or session.failure, "it does not open")
                    yield session
                    _check_source_fields(services.config, trial.component, session.accept.source_fields)
                finally:
                    session.is_stopping = True
                    session.accept.gate.set()
                    # Again and again, since the library of a peer may swallow a cancellation.
                    await wait_until(lambda: not [item for item in session.sendings if item.cancel()], WORK_S)
                    await asyncio.gather(*session.sendings, return_exceptions=True)
                    trial.observer.show("the details of a message", *session.accept.texts)
                    trial.observer.show("an answer", *(peer.answers if peer else ()))
    if session.violation is not None:
        raise session.violation
