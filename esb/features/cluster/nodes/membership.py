"""The other nodes of the group, over the control channel: heartbeats, requests, and actions that apply to all nodes."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from importlib.metadata import version
from uuid import uuid4

from msgspec import Struct, field
from msgspec.structs import replace

from esb.clock import Clock, wait_for_event
from esb.config.group_key import adopt_group_key, load_group_key
from esb.config.model import Config
from esb.engine.delivery.flow_control import BY_TIME
from esb.engine.peers import (
    MAX_BODY_BYTES,
    WORK_TIMEOUT_S,
    Disconnected,
    GroupNotice,
    MissingNode,
    NodeReplies,
    RequestHandler,
    refuse_request,
)
from esb.engine.register.saved_positions import LEFT_BEHIND
from esb.engine.store.outbox import handed_over
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.store import Store
from esb.errors import DecodeError, EsbError, StoreError, describe
from esb.features.cluster.nodes.member_list import GroupMember, MemberList, MemberState
from esb.features.cluster.nodes.pause_notices import PAUSE_PREFIXES, read_operator_pauses, read_rereading_pauses
from esb.features.cluster.nodes.store_mark import StoreSuperseded
from esb.features.cluster.rabbitmq.control_messages import VERSION, NodeHeartbeat, NodeReply, Request, decode, encode
from esb.features.cluster.rabbitmq.interfaces import ControlChannel, ControlMessage
from esb.features.cluster.store.losses import save_losses
from esb.message.causes import Cause

log = logging.getLogger("esb.cluster")

NEWS_INTERVAL_S = 5.0
"""Seconds between two heartbeats."""
ECHO_TIMEOUT_S = 16.0
"""Seconds without receiving this node's own messages, after which the control channel reconnects."""
MAX_MISSED_ECHOES = 2.0
"""Own heartbeats that may fail to come back before this node stops reporting others as silent: its reception may be
broken."""
SAVE_INTERVAL_S = 60.0
"""Seconds between two saves of the times at which the other nodes were last seen."""
REPLY_TIMEOUT_S = 3.0
"""Seconds for a node to reply, or to report that it is working on the request."""
PROGRESS_DELAY_S = 1.0
"""Seconds after which a node reports that it is working on a request."""

_RELEASE = version("esb")
_TOO_OLD = "it is older than esb 2.0. Upgrade all nodes to 2.0 first, or stop them all for the upgrade (S723)"
_ALL_NOTICES = "notices"
"""Marks the first news of a connection, and the replies to it: they have all notices of their sender."""


class PendingRequest(Struct, eq=False):
    """An admin request that was sent to the other nodes, with their replies so far. With `changes_state`, each node
    asks for confirmation before executing it.
    """

    changes_state: bool
    working: set[str] = set()
    replies: dict[str, tuple[int, bytes]] = {}
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    def add_reply(self, reply: NodeReply) -> None:
        if reply.status:
            self.replies[reply.node] = (reply.status, reply.body)
            self.working.discard(reply.node)
        else:
            self.working.add(reply.node)
        self.changed.set()

    async def wait_for(self, nodes: Callable[[], set[str]], seconds: float) -> None:
        """Returns when all these nodes have replied, or when the time is over."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while nodes() - set(self.replies):
                    self.changed.clear()
                    await self.changed.wait()


class Membership:
    """Exchanges heartbeats, notices and admin requests with the other nodes, and keeps the member list.

    It is the `Peers` of a bus. `apply_notice` applies a pause of another node. `retired_ids` are former workers of this
    machine that have left nothing behind, so that nobody misses them.
    """

    is_clustered = True

    def __init__(
        self,
        local: GroupMember,
        control_channel: ControlChannel,
        store: Store,
        clock: Clock,
        apply_notice: Callable[[GroupNotice], None],
        retired_ids: Collection[str] = (),
    ) -> None:
        self.member_list = MemberList(local)
        self.local_id = local.id
        self.local_name = local.name
        self.handle_request: RequestHandler = refuse_request
        self.message_handlers: dict[str, Callable[[bytes], Awaitable[None]]] = {}
        self.notice_handlers: dict[str, Callable[[GroupNotice], None]] = {}
        self.is_loaded = asyncio.Event()
        self._too_old: set[str] = set()
        self._control_channel = control_channel
        self._store = store
        self._clock = clock
        self._apply_notice = apply_notice
        self._retired_ids = retired_ids
        self._pending_requests: dict[str, PendingRequest] = {}
        self._confirmations: dict[str, asyncio.Event] = {}
        self._new_notices: list[GroupNotice] = []
        self._has_notices = asyncio.Event()
        self._is_new = False
        self._group_key = b""
        self._news_due = asyncio.Event()
        self._echo_at = self._saved_at = self._connected_at = 0.0
        self._reported_silent: frozenset[str] = frozenset()
        control_channel.on_message = self._on_message
        control_channel.on_connected = self._on_connected
        control_channel.on_closing = self._on_closing

    async def load(self, *, only_workers: bool = False) -> None:
        """Reads the stored members, so that missing ones are noticed. `only_workers`: without a broker only the workers
        of this machine can be received, and no other node is missed."""
        data = await self._store.query(handed_over.read_members)
        self._is_new = data is None
        if data is not None:
            self.member_list.load(data)
        if only_workers:
            self.member_list.keep_workers(self._retired_ids)
        self._group_key = await asyncio.to_thread(load_group_key, self._store.folder)
        await self._adopt_pauses()
        self.is_loaded.set()

    async def _adopt_pauses(self) -> None:
        """Extends to the whole group the operator's pauses that were set while this store ran alone."""
        pauses = await self._store.query(read_operator_pauses)
        for notice in pauses.values():
            known = self.active_notice(notice.scope, notice.name)
            if known is None or known.automatic:
                self.member_list.apply_notice(notice)

    async def run(self) -> None:
        """Runs the control channel, and sends heartbeats.

        When it is cancelled, it broadcasts that this node stops.
        """
        async with asyncio.TaskGroup() as group:
            group.create_task(self._control_channel.run(), name="control line")
            group.create_task(self._send_news_regularly(), name="news")

    async def wait_for_notices(self) -> None:
        """Waits until another node's cluster-wide notices, such as pauses, are applied here, or the reply is
        overdue.
        """
        await wait_for_event(self._has_notices, REPLY_TIMEOUT_S)

    def apply_config(self, config: Config) -> None:
        """Publishes the hash of a new configuration with the next heartbeat."""
        self.member_list.local = replace(
            self.member_list.local, config_hash=config.hash, shared_hash=config.shared_hash
        )

    # Members

    @property
    def other_ids(self) -> Collection[str]:
        return self.member_list.members

    def name_of(self, node: str) -> str:
        return self.member_list.name_of(node)

    def active_notice(self, scope: str, name: str) -> GroupNotice | None:
        return self.member_list.active_notice(scope, name)

    def is_resumed(self, scope: str, name: str) -> bool:
        return self.member_list.is_resumed(scope, name)

    @property
    def connected(self) -> bool:
        """Whether the control channel is connected."""
        return self._control_channel.connected

    def state_of(self, member: GroupMember) -> MemberState:
        """The state of a node, as far as this node knows it."""
        is_receiving = (
            self._control_channel.connected
            and asyncio.get_running_loop().time() - self._echo_at < MAX_MISSED_ECHOES * NEWS_INTERVAL_S
        )
        return self.member_list.state_of(member, self._clock.now(), self._connected_at if is_receiving else None)

    @property
    def silent_members(self) -> list[GroupMember]:
        """Nodes that send no heartbeats and did not announce their shutdown."""
        return [item for item in self.member_list.members.values() if self.state_of(item) == "silent"]

    @property
    def refused_members(self) -> dict[str, str]:
        """The reason for each running node that is too old, by its display name."""
        return {self.name_of(node): _TOO_OLD for node in self._list_alive() & self._too_old}

    def _list_alive(self) -> set[str]:
        now = self._clock.now()
        return {item.id for item in self.member_list.members.values() if self.member_list.is_alive(item, now)}

    def _log_silent(self) -> None:
        """Logs each silent node once. Its return is logged when it sends a message."""
        now = self._clock.now()
        silent = self.silent_members
        for item in silent:
            if item.id not in self._reported_silent:
                message = (
                    "node %s does not respond and was not stopped. Its deliveries wait in its store. See esb nodes"
                )
                log.error(message, self.member_list.display_name(item))
        absent = {name for name, item in self.member_list.members.items() if not self.member_list.is_alive(item, now)}
        self._reported_silent = (self._reported_silent & absent) | {item.id for item in silent}

    # Heartbeats

    async def _send_news_regularly(self) -> None:
        """Sends heartbeats, and new notices at once."""
        loop = asyncio.get_running_loop()
        while True:
            await wait_for_event(self._news_due, NEWS_INTERVAL_S)
            self._news_due.clear()
            notices, self._new_notices = self._new_notices, []
            if self._control_channel.connected:
                await self._send_news(self._make_news(notices=notices))
                if loop.time() - self._echo_at > ECHO_TIMEOUT_S:
                    log.warning("the connection to the other nodes receives nothing and is opened again")
                    self._control_channel.reconnect()
            self._log_silent()
            if loop.time() - self._saved_at > SAVE_INTERVAL_S:
                self._save()

    def _make_news(
        self, *, stopped: bool = False, requests_news: bool = False, notices: Sequence[GroupNotice] = ()
    ) -> NodeHeartbeat:
        me = self.member_list.local
        return NodeHeartbeat(
            version=VERSION,
            node=me.id,
            name=me.name,
            machine_id=me.machine_id,
            config_hash=me.config_hash,
            stopped=stopped,
            requests_news=requests_news,
            notices=notices,
            shared_hash=me.shared_hash,
            release=_RELEASE,
            group_key=self._group_key,
        )

    async def broadcast(self, kind: str, body: bytes) -> None:
        """Sends a message to all nodes. A node that is away does not receive it later. Raises Disconnected."""
        await self._control_channel.broadcast(kind, body, seconds=NEWS_INTERVAL_S)

    async def _send_news(self, news: NodeHeartbeat) -> None:
        about = _ALL_NOTICES if news.requests_news else ""
        try:
            await self._control_channel.broadcast("news", encode(news), seconds=NEWS_INTERVAL_S, about=about)
        except Disconnected as error:
            # All notices are sent again at the next connection.
            log.info("a message did not reach the other nodes: %s", error)

    async def _on_connected(self) -> None:
        """Sends all cluster-wide notices, such as pauses, after each connection, and asks the others for theirs."""
        self._echo_at = asyncio.get_running_loop().time()
        self._connected_at = self._clock.now()
        await self._send_news(self._make_news(requests_news=True, notices=self.member_list.notices))

    async def _on_closing(self) -> None:
        self._save()
        if not isinstance(self._store.refusal, StoreSuperseded):  # else the node goes on in another process
            await self._send_news(self._make_news(stopped=True))

    def _save(self) -> asyncio.Future[None]:
        self._saved_at = asyncio.get_running_loop().time()
        members = self.member_list
        data = self.member_list.encode()
        losses = {
            item.name: item.reason if members.is_forgotten(item.name) else None
            for item in members.notices
            if item.scope == "node"
        }

        def save(transaction: Transaction) -> None:
            handed_over.save_members(transaction, data)
            save_losses(transaction, losses)

        saved = self._store.write(save)
        saved.add_done_callback(_log_unsaved)
        return saved

    async def _on_message(self, message: ControlMessage) -> None:
        try:
            match message.kind:
                case "news":
                    await self._on_news(decode(NodeHeartbeat, message.body), message)
                case "question":
                    await self._on_request(decode(Request, message.body), message)
                case "answer" if message.about in self._pending_requests:
                    await self._on_reply(
                        self._pending_requests[message.about], decode(NodeReply, message.body), message
                    )
                case "go" if message.about in self._confirmations:
                    self._confirmations[message.about].set()
                case kind if kind in self.message_handlers:
                    await self.message_handlers[kind](message.body)
        except DecodeError as error:
            log.info("an unreadable message came from another node: %s", error)

    async def _on_news(self, news: NodeHeartbeat, message: ControlMessage) -> None:
        if news.node == self.local_id:
            self._echo_at = asyncio.get_running_loop().time()
            return
        changed = self.member_list.record_news(news, self._clock.now())
        if news.release:
            self._too_old.discard(news.node)
        else:
            self._too_old.add(news.node)
        if changed:
            log.info("node %s %s", news.name, "was stopped" if news.stopped else "is up")
        fresh = [notice for notice in news.notices if self._take_notice(notice)]
        for notice in fresh:
            if notice.scope != "node":
                self.notice_handlers.get(notice.scope, self._apply_notice)(notice)
        if changed or fresh:
            self._save()
        if message.about == _ALL_NOTICES:
            self._has_notices.set()
        if news.requests_news:
            await self._reply_with_notices(message)
        await self._adopt_group_key(news.group_key)

    async def _adopt_group_key(self, offered: bytes) -> None:
        """Adopts the lower key of another node, so that a group of held items has one name at all nodes."""
        if not offered or (self._group_key and self._group_key <= offered):
            return
        try:
            self._group_key = await asyncio.to_thread(adopt_group_key, self._store.folder, offered)
        except OSError as error:  # the next heartbeat offers it again
            log.info("the key for the names of groups could not be saved: %s", describe(error))

    def _take_notice(self, notice: GroupNotice) -> bool:
        """Records a cluster-wide action of another node, such as a pause, and returns whether to apply it here.

        Only a new member acts on the pause of a route that would read everything again, because the others see that for
        themselves.
        """
        if notice.stated_cause == LEFT_BEHIND:
            return self._is_new and not self.is_resumed(notice.scope, notice.name)
        return self.member_list.apply_notice(notice)

    async def _reply_with_notices(self, message: ControlMessage) -> None:
        rereading: list[GroupNotice] = []
        with suppress(StoreError):  # the other notices must still arrive
            rereading = await self._store.read(read_rereading_pauses)
        news = self._make_news(notices=[*self.member_list.notices, *rereading])
        await self._control_channel.reply(message, "news", encode(news), seconds=NEWS_INTERVAL_S)

    # Actions that apply to all nodes

    def _publish_notice(self, notice: GroupNotice) -> None:
        """Records a cluster-wide action of this node, such as a pause, and sends it to the other nodes."""
        latest = self.member_list.with_latest_time(notice)
        self.member_list.apply_notice(latest)
        self._new_notices.append(latest)
        self._news_due.set()
        self._save()

    def set_pause(
        self, scope: str, name: str, *, reason: str, until: float | None = None, by: str = "", cause: Cause = ""
    ) -> asyncio.Future[None]:
        """Stores a pause and broadcasts it."""
        if scope in PAUSE_PREFIXES:
            subject = PAUSE_PREFIXES[scope] + name
            self._publish_notice(GroupNotice(scope, subject, self._clock.now(), True, reason, until, by, cause))
        return self._store.pauses.set_pause(scope, name, reason=reason, until=until, by=by, cause=cause)

    def clear_pause(self, scope: str, name: str, *, by: str = "") -> asyncio.Future[None]:
        """Deletes a pause and broadcasts that. An expired pause needs no broadcast: it ends at every node by itself."""
        if scope in PAUSE_PREFIXES and by != BY_TIME:
            self._publish_notice(GroupNotice(scope, PAUSE_PREFIXES[scope] + name, self._clock.now(), False, by=by))
        return self._store.pauses.clear_pause(scope, name, by=by)

    def announce(self, scope: str, name: str, reason: str, by: str, *, on: bool = True) -> None:
        """Broadcasts that an action for all nodes begins (`on`) or ends. Absent nodes receive it when they
        reconnect."""
        self._publish_notice(GroupNotice(scope, name, self._clock.now(), on, reason, None, by))

    async def forget(self, member: GroupMember, by: str, loss: str) -> None:
        """Removes a node that will not come back from the group. `loss` is the JSON of what is lost with it."""
        self.announce("node", member.id, loss, by)
        await self._save()

    # Requests

    async def request(self, method: str, path: str, content: bytes, *, include_workers: bool = True) -> NodeReplies:
        """Sends a request to every other node and collects the replies for a few seconds. Without `include_workers` the
        workers of this machine are left out."""
        excluded_workers = "" if include_workers else self.member_list.local.machine_id
        others = [
            item
            for item in self.member_list.members.values()
            if not excluded_workers or item.machine_id != excluded_workers
        ]
        if not self._control_channel.connected:
            return NodeReplies({}, self._missing(others, {}), away=True)
        if len(content) > MAX_BODY_BYTES:
            return NodeReplies(
                {}, [MissingNode(item.name, "refused", None, "it is too large for the broker") for item in others]
            )
        asked = {item.id for item in others if item.id not in self._too_old} & self._list_alive()
        request = Request(VERSION, self.local_id, excluded_workers, method, path, content)
        replies = await self._collect_replies(request, asked)
        by_name = {self.member_list.name_of(node): reply for node, reply in replies.items()}
        return NodeReplies(by_name, self._missing(others, replies), away=not self._control_channel.connected)

    async def _collect_replies(self, request: Request, nodes: set[str]) -> Mapping[str, tuple[int, bytes]]:
        if not nodes:
            return {}
        number = uuid4().hex
        pending = self._pending_requests[number] = PendingRequest(changes_state=request.method != "GET")
        try:
            await self._control_channel.broadcast("question", encode(request), seconds=REPLY_TIMEOUT_S, about=number)
            await pending.wait_for(lambda: nodes - pending.working, REPLY_TIMEOUT_S)
            await pending.wait_for(lambda: pending.working, WORK_TIMEOUT_S)
        except Disconnected as error:
            log.info("requests to the other nodes failed: %s", error)
        finally:
            del self._pending_requests[number]
        return pending.replies

    def _missing(self, others: Sequence[GroupMember], replies: Mapping[str, object]) -> Sequence[MissingNode]:
        return [self._describe_missing(item) for item in others if item.id not in replies]

    def _describe_missing(self, member: GroupMember) -> MissingNode:
        name = self.member_list.display_name(member)
        if reason := self.refused_members.get(name):
            return MissingNode(name, "refused", None, reason)
        return MissingNode(name, "stopped" if member.stopped else "silent", member.last_seen_at)

    async def _on_reply(self, pending: PendingRequest, reply: NodeReply, message: ControlMessage) -> None:
        if reply.node in self._too_old:
            return  # without the confirmation it changes nothing
        pending.add_reply(reply)
        if pending.changes_state and not reply.status:
            await self._control_channel.reply(message, "go", b"", seconds=REPLY_TIMEOUT_S)

    async def _wait_for_confirmation(self, message: ControlMessage) -> bool:
        """Asks the sender to confirm that it still waits. A node that hung must not execute a request that was
        abandoned meanwhile."""
        confirmed = self._confirmations[message.about] = asyncio.Event()
        try:
            await self._control_channel.reply(
                message, "answer", encode(NodeReply(VERSION, self.local_id, 0)), seconds=REPLY_TIMEOUT_S
            )
            return await wait_for_event(confirmed, REPLY_TIMEOUT_S)
        finally:
            del self._confirmations[message.about]

    async def _on_request(self, request: Request, message: ControlMessage) -> None:
        """Replies to another node, and reports that it is working on the request if that takes longer."""
        me = self.member_list.local
        if request.node == me.id or (request.machine_id and request.machine_id == me.machine_id):
            return
        if request.method != "GET" and not await self._wait_for_confirmation(message):
            log.warning("a request of another node came too late and was not executed: %s", request.path)
            return
        work = asyncio.ensure_future(self.handle_request(request.method, request.path, request.content))
        try:
            done, _ = await asyncio.wait([work], timeout=PROGRESS_DELAY_S)
            if not done:
                await self._control_channel.reply(
                    message, "answer", encode(NodeReply(VERSION, me.id, 0)), seconds=REPLY_TIMEOUT_S
                )
            status, body = await work
        finally:
            work.cancel()
        await self._control_channel.reply(
            message, "answer", encode(NodeReply(VERSION, me.id, status, body)), seconds=REPLY_TIMEOUT_S
        )


def _log_unsaved(done: asyncio.Future[None]) -> None:
    """Logs that the member list could not be stored. It is stored again the next time."""
    if not done.cancelled() and isinstance(done.exception(), EsbError):
        log.warning("the list of nodes could not be saved: %s", describe(done.exception() or EsbError("")))
