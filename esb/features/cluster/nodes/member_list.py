"""The members of a group as one node knows them: their states, and the actions that apply to all of them.

`MemberList` has no clock and does no I/O: the time is passed in, and `membership.py` sends and stores.
"""

from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Literal
from uuid import uuid4

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from esb.config.durable_write import create_whole
from esb.config.model import Config
from esb.engine.peers import GroupNotice, read_node_name
from esb.engine.store.outbox import handed_over
from esb.engine.store.reader import open_reader
from esb.engine.store.sqlite.locations import find_stores
from esb.features.cluster.rabbitmq.control_messages import NodeHeartbeat

SILENT_AFTER_S = 16.0
"""Seconds without a message after which no reply of a node is expected. A node sends a heartbeat every five seconds."""

MemberState = Literal["here", "up", "stopped", "silent", "unknown"]
"""The state of a node: "here" is this node; "up" sends heartbeats; "stopped" announced its shutdown; "silent" stopped
sending without notice, because it died or hangs; "unknown": this node could not receive for a while."""


class GroupMember(Struct, frozen=True):
    """One node of the group. The stored keys of some fields differ from their names."""

    id: str
    name: str
    """The display name."""
    machine_id: str = field(default="", name="crew")
    """The same for all workers of one bus on one machine."""
    config_hash: str = field(default="", name="table")
    """The hash of the node's configuration."""
    last_seen_at: float = field(default=0.0, name="heard")
    """The time of the node's last message."""
    stopped: bool = False
    """Whether the node announced its shutdown."""
    shared_hash: str = ""
    """`Config.shared_hash`."""


class StoredMemberList(Struct, frozen=True):
    """A member list as it is stored."""

    members: Sequence[GroupMember] = ()
    notices: Sequence[GroupNotice] = ()


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(StoredMemberList).decode


NoticeKey = tuple[str, str, bool]


def _key(notice: GroupNotice) -> NoticeKey:
    return notice.scope, notice.name, notice.automatic


def _is_on(notice: GroupNotice | None) -> bool:
    return notice is not None and notice.on


class MemberList:
    """This node's view of the cluster: the other members by id, and the notices that apply to all, such as pauses.

    `local` is this node. For each object it keeps the newest notice of an operator, and the newest one of the bus
    itself.
    """

    def __init__(self, local: GroupMember) -> None:
        self.local = local
        self.members: dict[str, GroupMember] = {}
        self._notices: dict[NoticeKey, GroupNotice] = {}

    def load(self, data: bytes) -> None:
        """Reads the members and notices that were stored by an earlier run."""
        stored = _decode(data)
        self.members = {item.id: item for item in stored.members if item.id != self.local.id}
        self._notices = {_key(item): item for item in stored.notices}

    def keep_workers(self, retired_ids: Collection[str]) -> None:
        """Removes every member that is no worker of this machine, or whose empty store was moved aside."""
        workers = [item for item in self.members.values() if item.machine_id == self.local.machine_id]
        self.members = {item.id: item for item in workers if item.id not in retired_ids}

    def encode(self) -> bytes:
        """The members and notices as bytes, for `load`."""
        return _encode(StoredMemberList(list(self.members.values()), self.notices))

    @property
    def notices(self) -> list[GroupNotice]:
        return list(self._notices.values())

    def active_notice(self, scope: str, name: str) -> GroupNotice | None:
        """The notice that pauses an object in the whole group, or None. An operator's notice comes first."""
        notices = (self._notices.get((scope, name, automatic)) for automatic in (False, True))
        return next((item for item in notices if item is not None and item.on), None)

    def is_resumed(self, scope: str, name: str) -> bool:
        """Whether the last action of an operator on an object was to resume it."""
        notice = self._notices.get((scope, name, False))
        return notice is not None and not notice.on

    def record_news(self, news: NodeHeartbeat, now: float) -> bool:
        """Records a heartbeat of a node. Returns whether the change must be stored: the node was absent, stops, or runs
        another configuration."""
        known = self.members.get(news.node)
        self.members[news.node] = GroupMember(
            news.node, news.name, news.machine_id, news.config_hash, now, news.stopped, news.shared_hash
        )
        if known is None or not (known.stopped or self.is_alive(known, now)):
            return True
        return (known.stopped, known.config_hash) != (news.stopped, news.config_hash)

    def is_alive(self, member: GroupMember, now: float) -> bool:
        """Whether a reply of the node can be expected."""
        return not member.stopped and now - member.last_seen_at < SILENT_AFTER_S

    def state_of(self, member: GroupMember, now: float, since: float | None) -> MemberState:
        """The state of a node. `since` is the start of this node's uninterrupted reception; None while it cannot
        receive."""
        if member is self.local:
            return "here"
        if since is None:
            return "unknown"
        if member.stopped:
            return "stopped"
        if self.is_alive(member, now):
            return "up"
        return "silent" if now - since >= SILENT_AFTER_S else "unknown"

    def with_latest_time(self, notice: GroupNotice) -> GroupNotice:
        """Returns the notice with a time after all known notices on the same object, even if the clocks of other nodes
        are ahead.
        """
        notices = (self._notices.get((notice.scope, notice.name, automatic)) for automatic in (False, True))
        return replace(notice, at=max([notice.at, *(item.at + 0.001 for item in notices if item is not None)]))

    def apply_notice(self, notice: GroupNotice) -> bool:
        """Records the notice of a pause, a resume or a node's removal, unless a newer one on that object is known.

        Returns whether this node has to act on it.
        """
        known = self._notices.get(_key(notice))
        other = self._notices.get((notice.scope, notice.name, not notice.automatic))
        later = other is not None and other.at > notice.at
        if (known is not None and known.at >= notice.at) or (notice.automatic and later and not _is_on(other)):
            return False
        self._notices[_key(notice)] = notice
        if notice.scope == "node":
            return self._forget(notice)
        if not (notice.on or notice.automatic or later):
            # A resume by an operator also ends the automatic pause.
            self._notices.pop((notice.scope, notice.name, True), None)
        if not notice.on and later and _is_on(other):
            return False
        return known is None or replace(known, at=notice.at) != notice

    def _forget(self, notice: GroupNotice) -> bool:
        """Removes a node that will not come back, unless it has sent a message since."""
        member = self.members.get(notice.name)
        if member is None or member.last_seen_at > notice.at:
            return False
        del self.members[notice.name]
        return True

    def is_forgotten(self, node: str) -> bool:
        """Whether the node was removed from the group, and has not sent a message since."""
        return node != self.local.id and node not in self.members and _is_on(self._notices.get(("node", node, False)))

    @property
    def forgotten(self) -> list[GroupNotice]:
        """The notices that have removed the forgotten nodes."""
        return [item for item in self.notices if item.scope == "node" and self.is_forgotten(item.name)]

    def add_missing(self, node: str) -> None:
        """Adds a node that owns a resource of the group, although no message of it was received."""
        if node != self.local.id and node not in self.members and not self.is_forgotten(node):
            self.members[node] = GroupMember(node, node)

    def display_name(self, member: GroupMember) -> str:
        """The name of a member, with its id if several have that name."""
        same = [item for item in (self.local, *self.members.values()) if item.name == member.name]
        return member.name if len(same) == 1 else f"{member.name} ({member.id})"

    def name_of(self, node: str) -> str:
        """The display name of the node with this id."""
        member = self.local if node == self.local.id else self.members.get(node)
        return node if member is None else self.display_name(member)

    def find_members(self, name: str) -> list[GroupMember]:
        """The other members with that name or id."""
        return [item for item in self.members.values() if name in (item.id, item.name, self.display_name(item))]


def local_member(node: str, config: Config, worker: Path | None) -> GroupMember:
    """This node, with the id of its store. Its name is ESB_NODE, or the host name. A worker (`worker` is the folder of
    its store) has its number appended, and an id that all workers of the machine share."""
    name = read_node_name()
    if worker is None:
        return GroupMember(node, name, config_hash=config.hash, shared_hash=config.shared_hash)
    return GroupMember(
        node, f"{name}/{worker.name}", _machine_id(worker.parent), config.hash, shared_hash=config.shared_hash
    )


def _machine_id(folder: Path) -> str:
    """An id that is the same for all workers with a store in this folder. The first caller creates it."""
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    path = folder / "id"
    if not path.exists():
        create_whole(path, uuid4().hex.encode())
    return path.read_text()


def read_other_nodes(data: Path) -> list[str]:
    """The names of the other nodes in the group, as this node knew them last; empty for a bus without a group. Workers
    of this machine are not included, because their stores are read too."""
    known: list[GroupMember] = []
    own_stores: set[str] = set()
    for folder in find_stores(data).values():
        with open_reader(folder) as reader:
            own_stores.add(reader.node())
            record_bytes = reader.query(handed_over.read_members)
        if record_bytes is not None:
            member_list = MemberList(GroupMember("", ""))
            member_list.load(record_bytes)
            known += member_list.members.values()
    id_file = data / "workers" / "id"  # a restored folder has none
    own_machines = {item.machine_id for item in known if item.id in own_stores}
    own_machines.add(id_file.read_text() if id_file.exists() else "")
    return sorted({item.name for item in known if not (item.machine_id and item.machine_id in own_machines)})
