"""Tracks each message that this node has queued at the broker for another node (a deposit), until that node (the home)
has stored it or it is known to be lost. A ticket is the receipt for storing it.

The broker cannot tell a purged queue from one that was read, and a home may have pruned a message long ago. So this
node collects tickets. A deposit is lost if a later frame has reached the home, and no node has its ticket.

Release 0.7 saved no tickets. For a deposit that it has stored, the stored message counts as one.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import batched
from typing import Final
from uuid import uuid4

from esb.engine.bus import Bus
from esb.errors import Busy, EsbError, OutcomeUnknown, StoreError, counted
from esb.features.cluster.forwarded_messages import ForwardedMessage
from esb.features.cluster.inbox.frames import (
    PUBLISH_ERRORS,
    InboxAnswer,
    InboxChannel,
    InboxFrame,
    decode_answer,
    next_answer,
)
from esb.features.cluster.nodes.write_retry import write_until_done
from esb.features.cluster.store import deposits
from esb.features.cluster.store.deposits import Deposit, Ticket

log = logging.getLogger("esb.cluster")

CHECK_INTERVAL_S = 0.5
"""Seconds between two collections of tickets. A node without deposits asks nobody."""
PRUNE_INTERVAL_S: Final = 600.0
MAX_OPEN_QUESTIONS: Final = 16


class DepositLedger:
    """Tracks the messages that this node has queued at the broker for other nodes, until they are stored or lost.

    `waiting` counts them by inbox and route.
    """

    def __init__(self, bus: Bus, channel: InboxChannel) -> None:
        self.waiting = Counter[tuple[str, str]]()
        self._sizes = Counter[tuple[str, str]]()
        self._bus = bus
        self._store = bus.store
        self._channel = channel
        self._node = channel.node
        self._unrecorded: set[str] = set()
        """The tickets that must stay at their homes, because their deposits are not saved yet."""
        self._may_have_losses = True
        self._first_run = bus.clock.now()
        self._checking = asyncio.Lock()
        self._node.membership.message_handlers["inbox tickets"] = self._on_question

    async def load(self) -> None:
        saved = await self._store.read(deposits.read_waiting)
        self._count(saved.values(), 1)
        first_run = await self._store.read(deposits.read_first_run)
        if first_run is None:
            save = partial(deposits.save_first_run, at=self._first_run)
            write_until_done(partial(self._store.write, save), "the first run with tickets")
        else:
            self._first_run = first_run

    @property
    def ticketing_s(self) -> float:
        """The seconds since this node began to save tickets, the proofs that it has stored a frame from an inbox.

        Unlike a time, a duration needs no equal clocks.
        """
        return self._bus.clock.now() - self._first_run

    def count_by_inbox(self) -> Counter[str]:
        counts = Counter[str]()
        for (inbox, _), count in self.waiting.items():
            counts[inbox] += count
        return counts

    def admit(self, route: str) -> None:
        """Applies backpressure to a route whose messages this node forwards to another node's queue (its inbox).

        Raises Busy if the messages waiting in inboxes alone fill the backlog of one of the route's targets. Raises
        StoreError too.
        """
        backlog = self._store.backlog.copy_limits()
        for (inbox, name), rows in self.waiting.items():
            for target in self._targets_of(name) or [""]:
                backlog.add(target, rows, self._sizes[inbox, name])
        error = backlog.admission_error(self._targets_of(route)) or self._store.refusal
        if error is not None:
            raise error

    def _targets_of(self, route: str) -> list[str]:
        planner = self._bus.planners.current(route)
        return [] if planner is None else list(planner.route.targets)

    @contextmanager
    def issue_ticket(self, route: str, uids: Sequence[str]) -> Iterator[Ticket]:
        """Yields a new receipt (a ticket) for a batch of messages that the block publishes and then records. The
        receiving node saves it as proof that it has stored them.
        """
        ticket = Ticket(id=uuid4().hex, node=self._node.membership.local_id, route=route, uids=uids)
        self._unrecorded.add(ticket.id)
        try:
            yield ticket
        finally:
            self._unrecorded.remove(ticket.id)

    async def record(self, inbox: str, ticket: Ticket, messages: Sequence[ForwardedMessage]) -> None:
        """Saves a tracking record for each message of an inbox frame that the broker has confirmed. Raises
        OutcomeUnknown.
        """
        make = partial(Deposit, ticket=ticket.id, inbox=inbox, route=ticket.route, at=self._bus.clock.now())
        pairs = zip(ticket.uids, messages, strict=True)
        new = {uid: make(caller=item.caller, size=len(item.body)) for uid, item in pairs}
        try:
            await asyncio.shield(self._save(new))  # the counts must follow the commit, even if the caller leaves
        except StoreError as error:
            raise OutcomeUnknown(f"the message is in the inbox, but cannot be recorded: {error}") from error

    async def _save(self, new: dict[str, Deposit]) -> None:
        repeated = await self._store.write(partial(deposits.save_deposits, deposits=new))
        self._count(new.values(), 1)
        self._count(repeated, -1)

    def _count(self, changed: Iterable[Deposit], sign: int) -> None:
        for deposit in changed:
            self.waiting[deposit.inbox, deposit.route] += sign
            self._sizes[deposit.inbox, deposit.route] += sign * deposit.size

    async def run(self) -> None:
        """Checks regularly whether the messages left in inbox queues are stored or lost, until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            await self.check()

    async def prune_aliases(self) -> None:
        """Deletes obsolete aliases of message ids at regular intervals, until cancelled."""
        while True:
            await asyncio.sleep(PRUNE_INTERVAL_S)
            with suppress(StoreError):
                await self._store.write(deposits.prune_aliases)

    async def check(self) -> None:
        """Finds out which messages left in inbox queues are stored or lost by now, and stops waiting for them. They
        stay open while the broker, a node or the store fails.
        """
        async with self._checking:
            with suppress(EsbError, *PUBLISH_ERRORS):
                if self._may_have_losses:
                    self._may_have_losses = bool(await self._store.read(deposits.read_losses))
                if not (self.waiting.total() or self._may_have_losses):
                    return
                if not await self._collect_tickets():
                    return
                for inbox, route in +self.waiting:
                    await self._find_lost(inbox, route)

    async def _find_lost(self, inbox: str, route: str) -> None:
        """Marks the messages left in an inbox queue as lost if it is empty and no node has a proof of storing them."""
        homes = self._node.homes
        if route in homes.groups and not (homes.is_here(route) or homes.is_up(route)):
            return
        queue = self._node.topology.inbox_queue(inbox)
        frames, consumers = await self._node.broker.count(queue)
        if frames or not consumers:
            return
        waiting = await self._store.query(deposits.read_waiting)
        earlier = {uid: item for uid, item in waiting.items() if item.inbox == inbox and item.route == route}
        with self._channel.expect() as (address, answers):
            await self._channel.publish(queue, InboxFrame(kind="probe", route=route, reply_to=address))
            home = await next_answer(answers)
        if home is None or home.node not in await self._collect_tickets():
            return
        await self._settle_without_tickets(earlier)
        lost = await self._store.write(partial(deposits.mark_lost, deposits=earlier))
        self._count(lost, -1)
        if lost:
            self._may_have_losses = True
            log.error("queue %s has lost %s of route %s. See esb status", queue, counted(len(lost), "message"), route)

    async def _settle_without_tickets(self, waiting: Mapping[str, Deposit]) -> None:
        """Stops tracking the forwarded messages that another node has stored while it ran an older version.

        That version saved no tickets (proofs of storage). Raises Busy if a node does not answer.
        """
        for uids in batched(list(waiting), MAX_OPEN_QUESTIONS, strict=False):
            found = await asyncio.gather(*(self._make_up_ticket(uid, waiting[uid]) for uid in uids))
            await self._settle(list(filter(None, found)))

    async def _make_up_ticket(self, uid: str, deposit: Deposit) -> Ticket | None:
        """Returns a substitute receipt (a ticket) for a queued message that a node stored before it began to save
        receipts, otherwise None.

        A node that already saved tickets proves nothing: an earlier message with the same key has this id too.
        """
        expected = self._channel.list_running_nodes()
        answers = await self._channel.ask_all("sender status", InboxAnswer(to=deposits.without_variant(uid)))
        if len(answers) < len(expected):
            raise Busy("a node does not answer")
        age_s = self._bus.clock.now() - deposit.at
        if any(answer.status is not None and answer.ticketing_s <= age_s for answer in answers):
            return Ticket(id=deposit.ticket, node=self._node.membership.local_id, route=deposit.route, uids=[uid])
        return None

    async def _settle(self, tickets: Sequence[Ticket]) -> None:
        if tickets:
            self._count(await self._store.write(partial(deposits.settle, tickets=tickets)), -1)

    async def _collect_tickets(self) -> set[str]:
        """Asks all nodes for their tickets (proofs of storage), and stops tracking the inbox messages that these name.

        Returns the nodes that have no further tickets, or none if one that is up may have some.
        """
        tickets: list[Ticket] = []
        while True:
            expected = self._channel.list_running_nodes()
            question = InboxAnswer(node=self._node.membership.local_id, tickets=tickets)
            answers = await self._channel.ask_all("inbox tickets", question)
            tickets = [item for answer in answers for item in answer.tickets if item.id not in self._unrecorded]
            if not tickets:
                break
            await self._settle(tickets)
        finished = {answer.node for answer in answers if len(answer.tickets) < deposits.MAX_TICKETS}
        return finished if expected <= finished else set()

    async def _on_question(self, body: bytes) -> None:
        """Answers a node that asks which of its inbox frames are stored here: deletes the tickets that it has settled,
        and sends the next ones.
        """
        asked = decode_answer(body)
        with suppress(StoreError):
            if asked.tickets:
                await self._store.write(partial(deposits.delete_tickets, tickets=asked.tickets))
            tickets = await self._store.read(deposits.read_tickets, asked.node)
            await self._channel.answer(asked.reply_to, InboxAnswer(tickets=tickets))
