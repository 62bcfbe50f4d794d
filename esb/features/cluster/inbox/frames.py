"""The wire format for forwarding messages to the cluster node that owns their route (its home): the frames in its
queue, and the answers, which are control messages.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Final, Literal
from uuid import uuid4

import msgspec
from msgspec import Struct

from esb.config.specs.components import ReplySpec
from esb.engine.peers import Disconnected
from esb.engine.store.records import SenderStatus
from esb.features.cluster.forwarded_messages import AcceptResult, ForwardedMessage
from esb.features.cluster.rabbitmq.interfaces import ControlMessage, FrameRejected, Unconfirmed
from esb.features.cluster.rabbitmq.wire_format import decode_versioned
from esb.features.cluster.store.deposits import Ticket
lazy from esb.features.cluster.nodes.group_node import GroupNode

VERSION: Final = 1
MEDIA_TYPE: Final = "application/vnd.esb.inbox+msgpack"
PUBLISH_ERRORS: Final = (Disconnected, FrameRejected, Unconfirmed)
ANSWER_TIMEOUT_S = 5.0
"""Seconds after which a node that does not answer counts as away."""


class Address(Struct, frozen=True):
    """The control queue of a node, and the id under which that node waits for answers."""

    queue: str = ""
    id: str = ""


class InboxFrame(Struct, frozen=True, kw_only=True):
    """One broker message in the queue of the node that owns a route (its home), with a batch of messages from one
    source.

    An "offer" has a caller who waits, so the home may refuse it. If no answer comes, its messages follow as a
    "deposit", which the home must store. A "request" needs a reply, and runs only if its caller confirms that it still
    waits. A home sends itself a "fence" to learn that it has read all earlier frames. Another node learns that from the
    answer to its "probe".
    """

    version: int = VERSION
    kind: Literal["offer", "deposit", "request", "fence", "probe"]
    reply_to: Address = Address()
    route: str = ""
    source: str = ""
    reply: ReplySpec = ReplySpec()
    messages: Sequence[ForwardedMessage] = ()
    ticket: Ticket | None = None


class InboxAnswer(Struct, frozen=True, kw_only=True):
    """A control message between nodes about forwarded messages. It answers the waiter with the id `to`, and with
    `reply_to` it is a question too.
    """

    version: int = VERSION
    to: str = ""
    node: str = ""
    """The id of the sending node."""
    reply_to: Address = Address()
    stored: int | None = None
    """The index of a request's message that is on disk."""
    results: Sequence[AcceptResult] = ()
    status: SenderStatus | None = None
    deposit_status: SenderStatus | None = None
    """It applies only if no store has the message."""
    tickets: Sequence[Ticket] = ()
    ticketing_s: float = 0.0
    """Beside a status: the seconds since the sending node began to save tickets."""
    waiting: Mapping[str, int] = {}
    """The open deposits of the sending node, by inbox."""


encode = msgspec.msgpack.Encoder(enc_hook=str).encode
_decode_frame = msgspec.msgpack.Decoder(InboxFrame).decode
_decode_answer = msgspec.msgpack.Decoder(InboxAnswer).decode


def decode_answer(body: bytes) -> InboxAnswer:
    """Decodes an answer of another node. Raises DecodeError."""
    return decode_versioned(_decode_answer, body, "answer of a home", VERSION)


class InboxChannel:
    """Sends encrypted batches of messages and their answers between nodes, and passes each answer to the task that
    waits for it.
    """

    def __init__(self, node: GroupNode) -> None:
        self.node = node
        self._waiters: dict[str, asyncio.Queue[InboxAnswer]] = {}
        node.membership.message_handlers["inbox"] = self._on_answer

    async def publish(self, queue: str, frame: InboxFrame) -> None:
        """Encrypts and publishes a frame, and waits for the broker's confirm. Raises one of PUBLISH_ERRORS."""
        await self.node.broker.publish(queue, self.node.frames.seal(encode(frame)), MEDIA_TYPE)

    def decode(self, body: bytes) -> InboxFrame | None:
        """Decrypts and decodes a frame. Returns None if this node lacks its key. Raises DecodeError."""
        opened = self.node.frames.open(body)
        return decode_versioned(_decode_frame, opened.data, "frame of an inbox", VERSION) if opened.is_whole else None

    @contextmanager
    def expect(self) -> Iterator[tuple[Address, asyncio.Queue[InboxAnswer]]]:
        """Yields a new reply address and the queue that receives its answers. Answers that come after the block are
        ignored.
        """
        address = Address(self.node.control_channel.address, uuid4().hex)
        try:
            yield address, self._waiters.setdefault(address.id, asyncio.Queue())
        finally:
            del self._waiters[address.id]

    async def answer(self, to: Address, answer: InboxAnswer) -> None:
        """Sends an answer to a waiter at another node. The answer may get lost, so each waiter has a time limit."""
        asked = ControlMessage("", b"", to.queue, "")
        body = encode(msgspec.structs.replace(answer, to=to.id, node=self.node.membership.local_id))
        with suppress(Disconnected):
            await self.node.control_channel.reply(asked, "inbox", body, seconds=ANSWER_TIMEOUT_S)

    def list_running_nodes(self) -> set[str]:
        """The ids of this node and of all that are up."""
        peers = self.node.membership
        others = {member.id for member in peers.member_list.members.values() if peers.state_of(member) == "up"}
        return {peers.local_id, *others}

    async def ask_all(
        self, kind: str, question: InboxAnswer, is_final: Callable[[InboxAnswer], bool] = lambda answer: False
    ) -> list[InboxAnswer]:
        """Broadcasts a question, and collects the answers that the running nodes give in time, up to a final one.
        Returns none without the broker.
        """
        found: list[InboxAnswer] = []
        left = self.list_running_nodes()
        with self.expect() as (address, answers), suppress(Disconnected):
            await self.node.membership.broadcast(kind, encode(msgspec.structs.replace(question, reply_to=address)))
            while len(left) > sum(not answer.node for answer in found):
                answer = await next_answer(answers)
                if answer is None:
                    break
                found.append(answer)
                left = set() if is_final(answer) else left - {answer.node}
        return found

    async def _on_answer(self, body: bytes) -> None:
        if (answer := decode_answer(body)).to in self._waiters:
            self._waiters[answer.to].put_nowait(answer)


async def next_answer(answers: asyncio.Queue[InboxAnswer], more_s: float = 0.0) -> InboxAnswer | None:
    """Waits for the next answer, for the usual timeout plus `more_s`. Returns None if the other node stays silent."""
    with suppress(TimeoutError):
        async with asyncio.timeout(ANSWER_TIMEOUT_S + more_s):
            return await answers.get()
    return None
