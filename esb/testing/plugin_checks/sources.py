"""The rules for sources: the response to the peer must agree with the result of `accept`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from typing import Any, Final, NoReturn

from esb.errors import Busy, Closing, EsbError, Invalid, StoreError, describe
from esb.plugin.samples import SourcePeer, Verdict
from esb.routing.component_services import BusServices
from esb.testing.no_connections import refuse_connections
from esb.testing.plugin_checks.findings import NotTried, Violation
from esb.testing.plugin_checks.scripted_accept import ScriptedAccept
from esb.testing.plugin_checks.trial import ENDS, Trial
from esb.testing.plugin_checks.waiting import QUIET_S, WORK_S, wait_until

RUNS: Final = "it runs until it is cancelled"
REOPEN_S: Final = 0.05

Sending = asyncio.Future[Verdict]


class Session:
    """A running source and its peer. After an error that the bus expects, the source is opened again; `failure` is the
    last such error. `is_stopping` is set before the source is cancelled."""

    def __init__(self, trial: Trial, peer: SourcePeer | None) -> None:
        self.accept = ScriptedAccept()
        self.failure: Exception | None = None
        self.violation: Violation | None = None
        self.has_run = False
        self.is_stopping = False
        self.sendings: list[Sending] = []
        self._trial = trial
        self._peer = peer

    async def run(self, services: BusServices) -> None:
        """Runs the source as the bus does."""
        while not self.is_stopping and self.violation is None:
            try:
                async with self._trial.open(services) as source:
                    self.has_run = True
                    await source.run(self.accept)
            except (EsbError, OSError) as error:
                self.failure = error
                self._trial.observer.show("an error", error)
            except Exception as error:
                self.violation = Violation(f"{self._trial.fault(error)} (translate foreign errors)")
            else:
                if not self.is_stopping:
                    self.violation = Violation("it ended by itself", RUNS)
            await asyncio.sleep(0 if self.is_stopping else REOPEN_S)

    def send(self, body: bytes | None = None) -> Sending:
        """Lets the peer send this message, or the next one of the sample."""
        assert self._peer is not None
        self.sendings.append(asyncio.ensure_future(self._peer.send(body or self._trial.body(len(self.sendings)))))
        return self.sendings[-1]

    async def expect(self, condition: Callable[[], object], problem: str) -> None:
        """Waits for a condition. Raises Violation with the problem when it does not come."""
        await wait_until(lambda: self.violation or condition(), WORK_S)
        if self.violation is not None:
            raise self.violation
        if not condition():
            raise Violation(self._with_failure(problem))

    def verdict(self, sending: Sending) -> Verdict | None:
        """The response that the peer has received; None while it waits."""
        if not sending.done():
            return None
        if (error := sending.exception()) is not None:
            raise Violation(self._with_failure(f"the peer cannot send message {len(self.sendings)}: {describe(error)}"))
        return sending.result()

    async def offered(self, sending: Sending, before: int = 0) -> None:
        """Waits until the message of the peer has reached `accept`."""
        offers = self.accept.offers
        await self.expect(lambda: len(offers) > before or sending.done(), "the message does not reach accept")
        if len(offers) == before and (verdict := self.verdict(sending)) and self.acknowledges:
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


def _refuse_subscription(name: str) -> NoReturn:
    raise EsbError("the events of topics need a running bus")


@asynccontextmanager
async def _session(trial: Trial) -> AsyncIterator[Session]:
    """The source against a new peer, or with its example when it has none."""
    folder, start = trial.new_folder(), trial.sample.source_peer
    async with trial.peer(partial(start, folder)) if start else nullcontext() as peer:
        session = Session(trial, peer)
        given: tuple[Any, ...] = (None, {}) if peer is None else (peer.options, peer.sections)
        services = trial.configure(folder, *given, checkpoint=session.accept.checkpoint)  # type: ignore[misc]
        services.subscriptions = _refuse_subscription
        services.checkpoint_writer = session.accept.save_checkpoint
        with nullcontext() if trial.request.connect and not peer else refuse_connections(loopback=bool(peer)):
            async with trial.running(services, session.run(services)):
                try:
                    await session.expect(lambda: session.has_run or session.failure, "it does not open")
                    yield session
                finally:
                    session.is_stopping = True
                    session.accept.gate.set()
                    for sending in session.sendings:
                        sending.cancel()
                    await asyncio.gather(*session.sendings, return_exceptions=True)
                    trial.observer.show("the details of a message", *session.accept.texts)
                    trial.observer.show("an answer", *(peer.answers if peer else ()))
    if session.violation is not None:
        raise session.violation


async def check_source(trial: Trial) -> None:
    """Tries the rules for sources."""
    report = trial.report
    if trial.sample.source_peer is None:
        for _ in range(2):
            with report.rule(RUNS):
                await _try_running(trial)
        report.skip("nothing is lost or accepted twice", "its sample has no source_peer")
        return
    with report.rule("it acknowledges only after accept has returned"):
        await _try_held(trial)
    await trial.mark_resources()
    with report.rule("each message is accepted once, also from a second client"):
        await _try_several(trial)
    for error in (Busy("check", retry_after=0.05), Closing("check"), StoreError("check")):
        with report.rule(f"after {type(error).__name__} the message stays with its sender") as seen:
            seen.append(await _try_refusal(trial, error))
    with report.rule("after MessageError the message is refused, and the next one is accepted"):
        await _try_invalid(trial)
    report.record(RUNS, True)
    report.record(ENDS, True)


async def _try_running(trial: Trial) -> None:
    async with _session(trial) as session:
        await wait_until(lambda: session.failure or session.violation, QUIET_S)
    if session.failure is not None:
        raise NotTried(f"it does not run here: {describe(session.failure)}")
    if trial.resources is None:
        await trial.mark_resources()


async def _try_held(trial: Trial) -> None:
    async with _session(trial) as session:
        session.accept.gate.clear()
        sending = session.send()
        await session.offered(sending)
        await wait_until(sending.done, QUIET_S)
        if not session.acknowledges:
            raise NotTried("its protocol has no acknowledgement")
        if session.verdict(sending) == "yes":
            raise Violation("lost in a crash: the peer has its acknowledgement, and the message is not yet stored")
        session.accept.gate.set()
        await session.acknowledged(sending, 0)


async def _try_several(trial: Trial) -> None:
    """Two messages in turn. A source that listens also gets two at once."""
    async with _session(trial) as session:
        stored = session.accept.stored
        for _ in range(2):
            await session.acknowledged(session.send(), len(stored))
        if trial.observer.is_listening:
            before = len(stored)
            for number, sending in enumerate([session.send(), session.send()]):
                await session.acknowledged(sending, before if number == 0 else before + 1)
        await asyncio.sleep(QUIET_S)
    bodies: dict[str, bytes] = {}
    for offer in stored:
        if offer.claim is not None and bodies.setdefault(offer.claim, offer.body) != offer.body:
            raise Violation(f"lost: two different messages have the claim {offer.claim!r}; the second is dropped")
    messages = {offer.claim or number: offer.body for number, offer in enumerate(stored)}
    sent = [trial.body(number) for number in range(len(session.sendings))]
    for body in set(messages.values()):
        count = list(messages.values()).count(body)
        if count > (sent.count(body) or sent.count(sent[0])) and any(item.once is None for item in stored):
            raise Violation(f"accepted twice: {len(sent)} messages were sent, and {len(messages)} stored")


async def _try_refusal(trial: Trial, error: EsbError) -> str:
    """Makes `accept` raise the error for a while. The peer, or the source itself, must then repeat the message."""
    async with _session(trial) as session:
        accept = session.accept
        accept.error = error
        sending = session.send()
        await session.offered(sending)
        await session.expect(lambda: accept.refused, "it does not wait for accept")
        await wait_until(sending.done, QUIET_S)
        verdict, accept.error = session.verdict(sending), None
        if verdict is None and isinstance(error, Closing):
            return "it waits"  # the bus cancels the source next
        if verdict is None:
            await session.expect(sending.done, "the message is neither refused nor passed to accept again")
            verdict = None if accept.stored else session.verdict(sending)
        if session.acknowledges and (verdict == "yes" or (verdict == "no" and "later" in trial.sample.verdicts)):
            raise Violation(f'lost: the message is not stored, but the peer hears "{verdict}"')
        if verdict is not None and session.acknowledges:
            await session.acknowledged(session.send(trial.body(0)), 0)
            return f'the peer hears "{verdict}"'
        await session.acknowledged(sending, 0)
        if isinstance(error, StoreError) and accept.stored[0].claim != accept.refused[0].claim:
            raise Violation("accepted twice: the first attempt may be stored, and the repeat has another claim")
        return "it passes the message to accept again"


async def _try_invalid(trial: Trial) -> None:
    async with _session(trial) as session:
        accept = session.accept
        accept.error = error = Invalid("check")
        sending = session.send()
        await session.offered(sending)
        await session.expect(lambda: accept.refused or accept.stored, "it does not wait for accept")
        if trial.observer.is_listening and session.acknowledges and not accept.stored:
            await session.expect(sending.done, "the peer gets no answer")
            if (verdict := session.verdict(sending)) != "no":
                effect = "lost" if verdict == "yes" else "repeated for ever"
                raise Violation(f'{effect}: the message is invalid, but the peer hears "{verdict}"')
        await wait_until(sending.done, QUIET_S)
        accept.invalid = {offer: error for offer in accept.refused if offer.claim or trial.sample.other}
        accept.error = None
        await session.acknowledged(session.send(), len(accept.stored))
