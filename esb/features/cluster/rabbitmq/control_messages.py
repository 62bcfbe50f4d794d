"""The control messages between the nodes of a group, version 1: heartbeats (`NodeHeartbeat`), requests and replies.

They are MessagePack arrays, as in `wire_format`: a later version adds fields at the end. The content of a reply is
JSON, as the admin API returns it.
"""

from collections.abc import Sequence

import msgspec
from msgspec import Struct

from esb.engine.peers import GroupNotice
from esb.features.cluster.rabbitmq.wire_format import decode_versioned

VERSION = 1


class NodeHeartbeat(Struct, frozen=True, array_like=True):
    """The heartbeat of a node."""

    version: int
    node: str
    name: str
    machine_id: str
    """The same for all workers of one bus on one machine."""
    config_hash: str
    """The hash of the node's configuration."""
    stopped: bool = False
    """Set in the last message before a shutdown."""
    requests_news: bool = False
    """Asks the other nodes to send their heartbeats and notices."""
    notices: Sequence[GroupNotice] = ()
    """New notices; all known ones when the node has just connected."""
    shared_hash: str = ""
    """The hash of the configuration without the node's own addresses and data folder."""
    release: str = ""
    """The version of esb. A node before 2.0 states none, and is refused."""
    group_key: bytes = b""
    """The key in the names of groups of held items."""


class Request(Struct, frozen=True, array_like=True):
    """A call of the admin API with its parameters as JSON. Nodes with the same `machine_id` do not reply: they are
    reached over local sockets."""

    version: int
    node: str
    machine_id: str
    method: str
    path: str
    content: bytes


class NodeReply(Struct, frozen=True, array_like=True):
    """The reply of one node: the status and the JSON of its admin API. Status 0 means that the node is still working on
    it."""

    version: int
    node: str
    status: int
    body: bytes = b""


encode = msgspec.msgpack.Encoder().encode


def decode[S: (NodeHeartbeat, Request, NodeReply)](kind: type[S], data: bytes) -> S:
    """Decodes a control message of this kind. Raises DecodeError for other content and for a newer version."""
    return decode_versioned(msgspec.msgpack.Decoder(kind).decode, data, kind.__name__.lower(), VERSION)
