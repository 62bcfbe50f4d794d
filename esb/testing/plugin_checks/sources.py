"""The rules for sources: the response to the peer must agree with the result of `accept`."""

import asyncio
from typing import Any, Final

from esb.errors import Busy, Closing, EsbError, Invalid, StoreError, Unauthorized, describe
from esb.plugin.samples import SourcePeer
from esb.testing.plugin_checks.findings import NotTried, Violation
from esb.testing.plugin_checks.source_session import RUNS, OfferedMessage, SourceSession, open_session
from esb.testing.plugin_checks.trial import ENDS, LOGIN, NO_SERVER, ComponentTrial
from esb.testing.plugin_checks.waiting import QUIET_S, skip_until, wait_until

NOT_READ_AGAIN: Final = "the message stays at the broker, and is not read again"
NO_REDELIVERY: Final = "its peer does not say that it redelivers"
OLDER_CHECKPOINT: Final = "it starts from an older checkpoint"
NO_CHECKPOINT: Final = "it saves no checkpoint, so a restart may repeat or miss items, unless it removes or marks them"
BATCH: Final = 3
MAX_SILENCE_S: Final = 300


async def check_fetching_source(trial: ComponentTrial, peer: SourcePeer) -> None:
    """The rules for sources that fetch from a broker or another server: batches, repeats, an outage and the login.
    Tries the rules that this peer has the means for."""
    for rule, attempt in (
        ("of a batch only the stored messages are acknowledged", _try_partly_refused),
        ("an unacknowledged message is read again after a start", _try_reopening),
        ("the repeat after a crash has the same id", _try_crash),
    ):
        with trial.report.rule(rule):
            if not peer.redelivers:
                raise NotTried(NO_REDELIVERY)
            async with open_session(trial) as session:
                await attempt(session)
    with trial.report.rule("it reports an outage of the peer, and goes on after it"):
        if peer.server is None:
            raise NotTried(NO_SERVER)
        async with open_session(trial) as session:
            await _try_outage(session)
    with trial.report.rule("it reports a peer that goes silent"):
        if not hasattr(peer.server, "freeze"):
            raise NotTried(NO_SERVER if peer.server is None else "the server of its peer has no method freeze")
        async with open_session(trial) as session:
            await _try_outage(session, is_silent=True)
    with trial.report.rule(LOGIN):
        trial.require_login()
        async with open_session(trial, wrong_login=True) as session:
            await session.expect(
                lambda: session.failure or session.reports_trouble, 'with a wrong secret it stays "up"'
            )
        if session.failure is not None and not isinstance(session.failure, Unauthorized):
            raise Violation(f"with a wrong secret it ends as {trial.fault(session.failure)}")


def _count_stored(session: SourceSession) -> int:
    """Returns how many different messages the source has stored; a repeated message counts once."""
    return len({offer.claim or offer.once or number for number, offer in enumerate(session.accept.stored)})


async def _try_partly_refused(session: SourceSession) -> None:
    """Checks that a source acknowledges only the stored messages of a batch.

    A batch gathers at the broker while the first message is held. There is room for only one message of it.
    """
    accept = session.accept
    sendings = session.sendings
    accept.gate.clear()
    await session.offered(session.send())
    for _ in range(BATCH):
        session.send()
    await wait_until(lambda: len(accept.offers) > BATCH, QUIET_S)
    accept.room = 2
    accept.gate.set()

    def is_ahead() -> bool:
        return [session.verdict(sending) for sending in sendings].count("yes") > _count_stored(session)

    await session.expect(lambda: accept.refused or is_ahead(), "the messages do not reach accept")
    if await wait_until(is_ahead, QUIET_S):
        raise Violation(f"lost: {_count_stored(session)} messages are stored, and more are acknowledged")
    accept.room = None
    await session.expect(lambda: _count_stored(session) >= len(sendings) or is_ahead(), NOT_READ_AGAIN)
    for sending in sendings:
        await session.acknowledged(sending, 0)
    if is_ahead():
        raise Violation(f"lost: {len(sendings)} messages are acknowledged, and {_count_stored(session)} stored")


async def _try_reopening(session: SourceSession) -> None:
    accept = session.accept
    accept.error = Busy("check", retry_after=0.05)
    sending = session.send()
    await session.expect(lambda: accept.refused, "the message does not reach accept")
    openings = session.openings
    session.reopen()
    await session.expect(lambda: session.openings > openings, "it does not open again")
    accept.error = None
    await session.expect(lambda: accept.stored or session.verdict(sending) == "yes", NOT_READ_AGAIN)
    await session.acknowledged(sending, 0)


async def _try_crash(session: SourceSession) -> None:
    """Checks that a message which is repeated after a crash has the same ID.

    The second message is stored, and the source is cancelled before it learns that. A source may need the first message
    to learn how its broker numbers them.
    """
    stored = session.accept.stored
    await session.acknowledged(session.send(), 0)
    stored.clear()
    session.accept.crash = session.reopen
    sending = session.send()
    await session.expect(lambda: stored, "the message does not reach accept")
    await session.expect(lambda: len(stored) > 1 or session.verdict(sending) == "yes", NOT_READ_AGAIN)
    await session.acknowledged(sending, 0)
    first = stored[0]
    for repeat in stored[1:]:
        if not ((first.claim and first.claim == repeat.claim) or (first.once and first.once == repeat.once)):
            raise Violation("accepted twice: give the message and its repeat the same source_id, position or once")


async def _try_outage(session: SourceSession, *, is_silent: bool = False) -> None:
    assert session.peer is not None
    server: Any = session.peer.server
    await session.acknowledged(session.send(), 0)
    session.failure = None

    def has_noticed() -> bool:
        return session.failure is not None or session.reports_trouble

    if is_silent:
        server.freeze()
        try:
            await skip_until(has_noticed, MAX_SILENCE_S)
            hint = "Give its calls a time limit, or its Consumer a lag"
            await session.expect(has_noticed, f'the peer answers nothing, and the source stays "up". {hint}')
        finally:
            await server.stop()
    else:
        await server.stop()
        await session.expect(has_noticed, 'silent: the peer is down, and the source stays "up"')
    await server.start()
    await session.acknowledged(session.send(), len(session.accept.stored))
    if session.failure is None:  # the bus reports a source that it has opened again
        await session.expect(lambda: not session.reports_trouble, 'it works again, and does not report "up"')


async def check_source(trial: ComponentTrial) -> None:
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
    fetches_from: list[SourcePeer] = []
    has_checkpoint: bool | None = None
    with report.rule("each message is accepted once, also from a second client", is_basic=True):
        has_checkpoint = await _try_several(trial, fetches_from)
    for error in (Busy("check", retry_after=0.05), Closing("check"), StoreError("check")):
        with report.rule(f"after {type(error).__name__} the message stays with its sender") as seen:
            seen.append(await _try_refusal(trial, error))
    with report.rule("after MessageError the message is refused, and the next one is accepted"):
        await _try_invalid(trial)
    # The sender of a listener, and a broker that redelivers, keep the position themselves.
    needs_position = any(not peer.redelivers for peer in fetches_from)
    if (has_checkpoint or needs_position) and not trial.registry.is_shipped(trial.component):
        with report.rule(OLDER_CHECKPOINT) as seen:
            if not has_checkpoint:
                raise NotTried("it must first accept each message once" if has_checkpoint is None else NO_CHECKPOINT)
            seen.append(await _try_older_checkpoint(trial))
    if fetches_from:
        await check_fetching_source(trial, fetches_from[0])
    report.record(RUNS, True)
    report.record(ENDS, True)


async def _try_running(trial: ComponentTrial) -> None:
    async with open_session(trial) as session:
        await wait_until(lambda: session.failure or session.violation, QUIET_S)
    if session.failure is not None:
        raise NotTried(f"it does not run here: {describe(session.failure)}")
    if trial.resources is None:
        await trial.mark_resources()


async def _try_held(trial: ComponentTrial) -> None:
    async with open_session(trial) as session:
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


async def _try_several(trial: ComponentTrial, fetches_from: list[SourcePeer]) -> bool:
    """Checks that each of several messages is accepted once. Returns whether the source has saved a checkpoint.

    The peer sends two messages in turn. A source that listens also gets two at once. The peer of any other source is
    added to `fetches_from`.
    """
    async with open_session(trial) as session:
        stored = session.accept.stored
        try:
            for _ in range(2):
                await session.acknowledged(session.send(), len(stored))
        finally:
            if session.peer is not None and not trial.observer.is_listening:
                fetches_from.append(session.peer)
        if trial.observer.is_listening:
            before = len(stored)
            for number, sending in enumerate([session.send(), session.send()]):
                await session.acknowledged(sending, before if number == 0 else before + 1)
        await asyncio.sleep(QUIET_S)
    bodies: dict[str, bytes] = {}
    for offer in stored:
        if offer.claim is not None and bodies.setdefault(offer.claim, offer.body) != offer.body:
            raise Violation(
                f"lost: two different messages have the claim {offer.claim!r} as their source_id or position. "
                "The second is dropped"
            )
    messages = {offer.claim or number: offer.body for number, offer in enumerate(stored)}
    sent = [trial.body(number) for number in range(len(session.sendings))]
    for body in set(messages.values()):
        count = list(messages.values()).count(body)
        if count > (sent.count(body) or sent.count(sent[0])) and any(item.once is None for item in stored):
            raise Violation(f"accepted twice: {len(sent)} messages were sent, and {len(messages)} stored")
    return session.accept.last_checkpoint is not None


async def _try_older_checkpoint(trial: ComponentTrial) -> str:
    """Opens the source with the checkpoint of the first of two messages, as the next node does after a crash, and sends
    a third. A source that fails there may be right on one machine, and its failure is not silent."""
    if trial.body(0) == trial.body(1):
        raise NotTried("its sample has no other message")
    async with open_session(trial) as session:
        stored = session.accept.stored
        await session.acknowledged(session.send(), 0)
        await wait_until(lambda: session.accept.last_checkpoint, QUIET_S)
        older = session.accept.last_checkpoint
        if older is None:
            raise NotTried("it saves no checkpoint after its first message")
        await session.acknowledged(session.send(), len(stored))
        await asyncio.sleep(QUIET_S)
        before = list(stored)
        openings = session.openings
        session.reopen(older)
        try:
            await session.expect(lambda: session.openings > openings, "it does not open")
            await asyncio.sleep(QUIET_S)
            await session.acknowledged(session.send(), len(stored))
        except Violation as violation:
            raise NotTried(f"it does not go on, so another node cannot take it over: {violation}") from violation
        await asyncio.sleep(QUIET_S)
    return _compare_ids(session, before, stored[len(before) :])


def _compare_ids(session: SourceSession, before: list[OfferedMessage], after: list[OfferedMessage]) -> str:
    """Says whether a source that restarts from an older checkpoint gives repeated messages their earlier IDs. Raises
    Violation if the IDs contradict its declaration `rereads`.
    """
    bodies = {offer.claim: offer.body for offer in before if offer.claim}
    is_reused = any(bodies.get(offer.claim or "", offer.body) != offer.body for offer in after)
    if is_reused and not session.accept.may_differ:
        if session.rereads and len(after) > 1:
            raise Violation("it reads messages again, and gives the source_id of one message to another")
        advice = "" if session.rereads is False else ". For a cluster, let rereads return False"
        return f"a new message gets an earlier source_id{advice}"
    repeats = after[:-1]
    if not repeats:
        return "it repeats nothing"
    keys = {offer.once for offer in before if offer.once}
    if all(offer.claim in bodies or offer.once in keys for offer in repeats):
        return "a repeat keeps its id"
    return "a repeat gets a new id. For a cluster, give it the same source_id"


async def _try_refusal(trial: ComponentTrial, error: EsbError) -> str:
    """Checks that a source loses no message when `accept` raises this error for a while.

    The simulated sender, or the source itself, must then repeat the message.
    """
    async with open_session(trial) as session:
        accept = session.accept
        accept.error = error
        sending = session.send()
        await session.offered(sending)
        await session.expect(lambda: accept.refused, "it does not wait for accept")
        await wait_until(sending.done, QUIET_S)
        verdict = session.verdict(sending)
        accept.error = None
        if verdict is None and isinstance(error, Closing):
            return "it waits"  # the bus cancels the source next
        if verdict is None:
            await session.expect(sending.done, "the message is neither refused nor passed to accept again")
            verdict = None if accept.stored else session.verdict(sending)
        if session.acknowledges and (verdict == "yes" or (verdict == "no" and "later" in trial.sample.verdicts)):
            raise Violation(f'lost: the message is not stored, but the peer hears "{verdict}"')
        if session.peer is not None and session.peer.redelivers:
            await session.expect(lambda: accept.stored, "the message stays at the broker, and is not read again")
        elif verdict is not None and session.acknowledges:
            await session.acknowledged(session.send(trial.body(0)), 0)
            return f'the peer hears "{verdict}"'
        await session.acknowledged(sending, 0)
        if isinstance(error, StoreError) and accept.stored[0].claim != accept.refused[0].claim:
            raise Violation("accepted twice: the first attempt may be stored, and the repeat has another claim")
        return "it passes the message to accept again"


async def _try_invalid(trial: ComponentTrial) -> None:
    async with open_session(trial) as session:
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
