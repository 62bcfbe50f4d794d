"""Manages the inboxes: the broker queues that take messages to the cluster node which owns their route (its home).

Each group of routes with a home has one, a quorum queue that is named after its first route.

`forwarder.py` publishes there, and `reader.py` accepts at the home. The queue belongs to no node, so its messages
follow a home that moves. Every node saves the inboxes of earlier configurations too, and goes on reading them.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

import msgspec

from esb.engine.bus import Bus
from esb.engine.ingress.acceptor import Acceptor
from esb.engine.ingress.ingress_context import ClosableAccept
from esb.engine.peers import Disconnected
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import SenderStatus
from esb.engine.store.sqlite import cursor_table
from esb.errors import Busy
from esb.features.cluster.inbox.forwarder import HomeForwarder
from esb.features.cluster.inbox.frames import InboxAnswer, InboxChannel, decode_answer, encode
from esb.features.cluster.inbox.ledger import DepositLedger
from esb.features.cluster.inbox.reader import Inbox
from esb.features.cluster.nodes.group_node import GroupNode
from esb.features.cluster.nodes.write_retry import write_until_done
from esb.features.cluster.rabbitmq.wire_format import MAX_ANSWER_BYTES
from esb.features.cluster.store import deposits

COUNT_WAIT_S = 1.0
"""Seconds in which the other nodes must count their deposits. A status waits that long."""
_SAVED: Final = ("", "inboxes")


class Inboxes:
    """Manages a node's inboxes: the broker queues that take messages to the home node of their route.

    It puts a forwarder before each acceptor of the bus, and runs an `Inbox` for each group of routes.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._node = bus.parts[GroupNode]
        self._channel = InboxChannel(self._node)
        self.ledger = DepositLedger(bus, self._channel)
        self.by_name: dict[str, Inbox] = {}
        self.by_route: dict[str, Inbox] = {}
        """The inbox of each route that needs a home now."""
        self._node.on_config.append(self.apply_config)
        bus.slots.spread = partial(self._wrap, bus.slots.spread)
        bus.services.store.sender_status = partial(self._find_status, bus.services.store.sender_status)
        self._node.membership.message_handlers["sender status"] = self._on_status_question
        self._node.membership.message_handlers["inbox counts"] = self._on_count_question

    async def load(self) -> None:
        """Opens the inboxes of earlier runs, and those of the configuration."""
        saved = await self._bus.store.query(cursor_table.read, *_SAVED)
        for name, routes in msgspec.json.decode(saved or b"{}").items():
            self._open(name).routes.update(routes)
        self.apply_config()
        await self.ledger.load()
        self._bus.tasks.start(self.ledger.run(), "deposits in inboxes")
        self._bus.tasks.start(self.ledger.prune_aliases(), "aliases of deposits")

    def apply_config(self) -> None:
        """Assigns each route to the inbox queue of its group of routes in the running configuration."""
        self.by_route.clear()
        for route, group in self._node.homes.groups.items():
            self.by_route[route] = self._open(min(group.routes))
            self.by_route[route].routes.add(route)
        oldest_first = sorted(self.by_name.values(), key=lambda inbox: inbox in self.by_route.values())
        for at, inbox in enumerate(oldest_first):
            inbox.follow([other for other in oldest_first[:at] if other.routes & inbox.routes])
        if self.by_route:
            write_until_done(partial(self._bus.store.write, partial(_save, self._encode())), "the list of inboxes")

    def _encode(self) -> bytes:
        return msgspec.json.encode({name: inbox.routes for name, inbox in self.by_name.items()})

    def _open(self, name: str) -> Inbox:
        if name not in self.by_name:
            inbox = self.by_name[name] = Inbox(name, self._bus, self._channel, self.by_route)
            self._node.broker.add_queues([inbox.queue])
            self._bus.tasks.start(inbox.run(), f"inbox {name}")
            self._bus.tasks.start(inbox.watch_reader(), f"reader of inbox {name}")
        return self.by_name[name]

    def _wrap(self, spread: Callable[[Acceptor], ClosableAccept], acceptor: Acceptor) -> ClosableAccept:
        stays_here = acceptor.context.is_from_node or acceptor.context.mark is not None
        if stays_here:
            return spread(acceptor)
        return HomeForwarder(
            acceptor, spread(acceptor), channel=self._channel, inboxes=self.by_route, ledger=self.ledger
        )

    async def count_unstored(self) -> dict[str, int]:
        """Counts, for each inbox, the acknowledged messages that no store has yet. The numbers of all nodes are added
        up, so all nodes but one give 0.
        """
        await asyncio.shield(self.ledger.check())
        is_counting = self._node.membership.local_id == min(self._channel.list_running_nodes())
        found = {}
        for name, inbox in list(self.by_name.items()):
            frames = 0
            with suppress(Disconnected):  # the response then says that the broker is missing
                frames, _ = await self._node.broker.count(inbox.queue)
            own = self.ledger.count_by_inbox()[name]
            count = max(own, frames + inbox.received_deposits)
            if count:
                found[name] = count if is_counting else 0
        return found

    async def count_waiting(self, routes: list[str]) -> int | None:
        """Counts the messages that wait at the broker for the node that owns these routes (their home). Returns None
        without the broker.

        The frames are a poor count unless the home was stopped: a frozen one hides those that it has fetched, and
        leaves offers and requests unanswered. So they only stand in for nodes that do not count their deposits.
        """
        inboxes = [inbox for inbox in self.by_name.values() if inbox.leading_route in routes]
        members = self._node.membership.member_list
        home = members.members.get(self._node.homes.home_of(routes[0]) or "")
        senders = {member.id for member in members.members.values() if member is not home}
        if home is not None:
            forgotten = [notice for notice in members.notices if notice.scope == "node" and notice.on]
            senders |= {notice.name for notice in forgotten if notice.at > home.last_seen_at}
        with suppress(Disconnected):
            frames = sum([(await self._node.broker.count(inbox.queue))[0] for inbox in inboxes])
            if home is not None and home.stopped:
                return frames
            counts = await self._ask_for_counts(senders & self._channel.list_running_nodes())
            known = sum(count.get(inbox.name, 0) for count in counts.values() for inbox in inboxes)
            return known if senders <= counts.keys() else max(known, frames)
        return None

    async def _ask_for_counts(self, nodes: set[str]) -> dict[str, Mapping[str, int]]:
        """Counts the messages that nodes have left in inboxes and that still wait, by node and inbox.

        It covers this node and the nodes that answer in time. Raises Disconnected.
        """
        peers = self._node.membership
        counts: dict[str, Mapping[str, int]] = {peers.local_id: self.ledger.count_by_inbox()}
        if not nodes:
            return counts
        with self._channel.expect() as (address, answers), suppress(TimeoutError):
            await peers.broadcast("inbox counts", encode(InboxAnswer(reply_to=address)))
            async with asyncio.timeout(COUNT_WAIT_S):
                while not nodes <= counts.keys():
                    answer = await answers.get()
                    counts[answer.node] = answer.waiting
        return counts

    async def _on_count_question(self, body: bytes) -> None:
        await self._channel.answer(decode_answer(body).reply_to, InboxAnswer(waiting=self.ledger.count_by_inbox()))

    async def _find_status(
        self, read_here: Callable[[str], Awaitable[SenderStatus | None]] | None, uid: str
    ) -> SenderStatus | None:
        """Returns the status of a message for its sender, from whichever node has it: the sender may ask at another
        node than the route's owner (its home).

        Raises Busy if only an absent home could know it.
        """
        deposit = await self._bus.store.read(deposits.read_status, uid)  # first: it ends after the message is stored
        found = None if read_here is None else await read_here(uid)
        found = found or await self._bus.store.read(deposits.read_stored_status, uid)
        if found is not None or not (self.by_name or self._has_awaiting_source()):
            return found
        question = InboxAnswer(to=uid)
        answers = await self._channel.ask_all("sender status", question, lambda answer: answer.status is not None)
        known = [*(answer.status for answer in answers), deposit, *(answer.deposit_status for answer in answers)]
        found = next(filter(None, known), None)
        homes = self._node.homes
        other_homes = {homes.home_of(route) for route in self.by_route if not homes.is_here(route)}
        running = self._channel.list_running_nodes()
        answered = running if len(answers) >= len(running) else set()
        if found is None and not other_homes <= answered | {answer.node for answer in answers}:
            raise Busy("a home that may have this message is away")
        return found

    def _has_awaiting_source(self) -> bool:
        """Whether a source may wait for a message that it has stored while it ran at another node."""
        return any("awaits delivery" in source.traits for source in self._bus.config.sources)

    async def _on_status_question(self, body: bytes) -> None:
        asked = decode_answer(body)
        deposit = await self._bus.store.read(deposits.read_status, asked.to)
        status = await self._bus.store.read(deposits.read_stored_status, asked.to)
        if status is not None and status.answer is not None and len(status.answer.body) > MAX_ANSWER_BYTES:
            status = msgspec.structs.replace(status, answer=None)
        answer = InboxAnswer(status=status, deposit_status=deposit, ticketing_s=self.ledger.ticketing_s)
        await self._channel.answer(asked.reply_to, answer)


@asynccontextmanager
async def open_inboxes(bus: Bus) -> AsyncIterator[None]:
    """Adds the inboxes to a bus, before its sources start."""
    await bus.parts.add(Inboxes(bus)).load()
    yield


def _save(encoded: bytes, transaction: Transaction) -> None:
    cursor_table.save(transaction.db, *_SAVED, encoded)
