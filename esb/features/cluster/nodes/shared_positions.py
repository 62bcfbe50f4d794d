"""Keeps the position of a source at the broker, for the node that runs the source next.

A position is read from the store, so it counts only committed messages. The store saves its number before the broker
gets it, so a store that is behind its own number at the broker has lost messages.

A position that lacks a move of this store may take a counter back, and new items would get ids that the store knows.
So the ids get a new suffix from there on. Shipped sources need none: their ids name the item, or have the time.
Nor does a source that `rereads`. `plugin_ids.py` keeps the messages of different stores apart.
"""

import asyncio
import hashlib
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Final
from uuid import uuid4

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.store.source_positions import read_store_ids, save_reset
from esb.clock import wait_for_event
from esb.config.locations import bus_data_folder
from esb.engine.cluster import Placement
from esb.engine.ingress.ingress_context import ClosableAccept, IngressContext
from esb.engine.ingress.source_runner import SourceState, is_spare_worker, source_id_lifetimes
from esb.engine.ingress.stored_problems import StoredProblem, read_problems, save_problems
from esb.engine.peers import Disconnected
from esb.engine.routing.component_services import BusServices
from esb.engine.running_config import RunningConfig
from esb.engine.store.store import Store
from esb.errors import EsbError, describe
from esb.features.cluster.nodes.plugin_ids import SeedingAccept
from esb.features.cluster.nodes.read_ids import ReadIds, SkippingAccept
from esb.features.cluster.nodes.shared_register import Misnamed, SharedRegister
from esb.features.cluster.rabbitmq.encrypted_frames import FrameCipher
from esb.features.cluster.rabbitmq.interfaces import Broker, FrameRejected, MarkBroker, MarkUnavailable, Unconfirmed
from esb.features.cluster.rabbitmq.wire_format import MAX_ANSWER_BYTES
from esb.plugin.sources import Share

log = logging.getLogger("esb.cluster")

INTERVAL_S = 1.0
"""Seconds between two positions of a source that works."""
REPEAT_INTERVALS: Final = 30
"""Intervals after which a failure is tried again, and an unchanged position is sent again: its queue may be purged."""
READ_ATTEMPTS: Final = 3
"""Attempts to read the broker's position before a source begins with its own."""
RELEASE_TIMEOUT_S: Final = 5.0
"""Seconds that the end of a source waits for the confirm of its last position."""
_FAILURES: Final = (MarkUnavailable, FrameRejected, Unconfirmed, Disconnected, EsbError, OSError)


class PositionVersion(Struct, frozen=True):
    """The version of a source's position. `number` rises with each change.

    `readers` has, for each store that has moved the position, the last number that it gave. `id_suffix` ends each
    source message id.
    """

    number: int = 0
    digest: bytes = b""
    readers: dict[str, int] = {}
    id_suffix: str = ""

    def follows(self, other: PositionVersion) -> bool:
        """Whether this version includes every change that led to the other one, compared as in a vector clock."""
        return all(self.readers.get(store, 0) >= number for store, number in other.readers.items())


class BrokerPosition(Struct, frozen=True):
    """The reading position of a source, as it is kept at the broker. `kind` is the name of the source's component, and
    `ids` has the digests of `ReadIds`. The `problems` move too, because only the process that runs a source can end
    them.
    """

    kind: str = ""
    version: PositionVersion = PositionVersion()
    checkpoint: bytes | None = None
    offsets: dict[str, int] = {}
    reset: bytes | None = None
    ids: bytes = b""
    problems: list[StoredProblem] = []

    @property
    def digest(self) -> bytes:
        """A hash of the checkpoint, offsets and problems. It is empty for a source that has saved nothing."""
        saved = msgspec.msgpack.encode([self.checkpoint, sorted(self.offsets.items()), *self.problems])
        return hashlib.sha256(saved).digest() if self.checkpoint is not None or self.offsets or self.problems else b""


class Reset(Struct, frozen=True):
    """The last reset of a source: its id, and the time at which a node saved it."""

    id: str = ""
    at: int = 0


def _decode_reset(saved: bytes | None) -> Reset:
    return msgspec.json.decode(saved or b"{}", type=Reset)


def _replaces_reset(found: bytes, own: bytes | None) -> bool:
    """Whether the last reset of a source's position, as the broker has it, replaces the one that this node knows.

    A node misses a reset while it is down. Each other node saves it with the same id, and with its own time.
    """
    theirs = _decode_reset(found)
    ours = _decode_reset(own)
    return found != own and (theirs.id == ours.id or theirs.at > ours.at)


class PositionPlacement(Struct, frozen=True):
    """Shares the position of a source through the broker, while `placement` lets this process run it."""

    placement: Placement
    broker: Broker
    position_of: Callable[[SourceState], SharedPosition]
    worker: int
    running: dict[str, SharedPosition]
    current: RunningConfig
    node_id: str
    has_home: Callable[[str], bool]

    @asynccontextmanager
    async def __call__(self, state: SourceState) -> AsyncIterator[Share]:
        async with self.placement(state) as share:
            if not state.spec.has_shared_position or is_spare_worker(self.worker, state.spec):
                yield share
                return
            self.running[state.name] = position = self.position_of(state)
            try:
                async with position.carry(lambda: self.broker.connected and not share.is_ending()):
                    yield share
            finally:
                self.running.pop(state.name, None)

    def wrap_source(self, accept: ClosableAccept, state: SourceState, context: IngressContext) -> ClosableAccept:
        accept = self._with_skipping(accept, state)
        if self.current.registry.is_shipped(state.spec.component):
            return accept
        position = self.running.get(state.name)
        return SeedingAccept(
            accept=accept,
            route=state.route.name,
            source=state.name,
            rereads=state.spec.rereads,
            is_on_every_node=not state.spec.runs_on_one_node,
            has_home=lambda: self.has_home(state.route.name),
            node_id=self.node_id,
            share=state.share,
            rewound_store=context.store if position is not None and position.id_suffix else None,
        )

    def _with_skipping(self, accept: ClosableAccept, state: SourceState) -> ClosableAccept:
        """Wraps `accept` so that it skips the messages which another node has stored. A sender that waits for a reply
        is not skipped: only the other node has that reply.
        """
        position = self.running.get(state.name)
        spec = state.spec
        is_polled = spec.component.position is not None and spec.component.lag is None
        skips = spec.reply.kind == "stored" and (is_polled or spec.may_reread)
        if position is None or not (skips or position.id_suffix):
            return accept
        ids = position.ids if skips else ReadIds()
        return SkippingAccept(accept, state.route.name, ids, position.save_checkpoint, position.id_suffix)

    def exclusive(self, name: str, on_release: Callable[[], None]) -> AbstractAsyncContextManager[object]:
        return self.placement.exclusive(name, on_release)


class SharedPosition:
    """Synchronises the position of one source between this store and the broker. `problem` is the reason why the broker
    lacks it. The version is saved as a checkpoint, so that the workers of a machine share it, and a backup has it.
    """

    def __init__(
        self, store: Store, services: BusServices, broker: MarkBroker, register: SharedRegister, state: SourceState
    ) -> None:
        self.problem = self.id_suffix = ""
        self.ids = ReadIds()
        self.save_checkpoint = partial(services.save_checkpoint, state.name)
        self._numbered_count = 0
        self._store = store
        self._services = services
        self._broker = broker
        self._register = register
        self._state = state
        self._source = state.name
        self._frames = FrameCipher(store.cipher)
        self._has_ended = asyncio.Event()
        self._is_compared = False
        self._sent: BrokerPosition | None = None
        self._send_again_at = 0.0

    @asynccontextmanager
    async def carry(self, is_holder: Callable[[], bool]) -> AsyncIterator[None]:
        """Keeps a source's reading position in step with the broker while the source runs in the block. It takes over
        the group's position before the block, and publishes its own during the block and after it.
        """
        digests = b""
        for _ in range(READ_ATTEMPTS):
            with suppress(MarkUnavailable):  # `_publish` tries again, and reports it
                digests = await self._take(await self._read_broker())
            if self._is_compared or not is_holder():
                break
            await asyncio.sleep(INTERVAL_S)
        foreign = await self._services.checkpoint(f"ids.{self._source}", "") or b""
        own = await self._read_store()
        expire = self._source in source_id_lifetimes(self._services.config)
        self.ids = ReadIds(
            foreign, digests if digests or expire else foreign, _decode_reset(own.reset).id, expire=expire
        )
        self.id_suffix = own.version.id_suffix
        publishing = asyncio.ensure_future(self._keep_publishing(is_holder))
        try:
            yield
        finally:
            self._has_ended.set()  # a cancelled publication would close the channel, which the last one needs
            try:
                async with asyncio.timeout(RELEASE_TIMEOUT_S):
                    await publishing
                    await self._store.write(lambda transaction: None)  # the source's last commit may be under way
                    self._sent = None
                    await self._publish(is_holder, bytes(self.ids.digests))
            except _FAILURES as error:
                self._warn(f"S722 the next node may repeat its last messages: {describe(error)}")

    async def _take(self, found: BrokerPosition) -> bytes:
        """Decides whether the source continues at this store's reading position, or at the one `found` at the broker.

        Continues with the position that has the higher number, unless this store has lost messages of it. Returns the
        ids of the found position, if the source continues there.
        """
        saved = (await self._read_store()).version
        own = await self._number_change()
        stores = await asyncio.to_thread(read_store_ids, bus_data_folder(self._store.folder))
        if has_lost := any(found.version.readers.get(store, 0) > saved.number for store in stores):
            self._warn("this store is an older copy, so the source reads again from the position in this store")
        is_usable = found.kind == own.kind
        if is_usable and found.reset is not None and _replaces_reset(found.reset, own.reset):
            await self._store.write(partial(save_reset, source=self._source, reset=found.reset))
        is_newer = found.version.number >= own.version.number and found.version != saved
        continues = found.version == saved or (is_newer and is_usable and not has_lost)
        if continues and found.version.readers.get(self._store.node) != found.version.number:
            ended = own.problems if found.version.follows(own.version) else ()
            await self._store.write(partial(save_problems, found=found.problems, ended=ended))
        if is_newer and continues:
            await self._adopt(found, own)
        elif is_newer:
            await self._save_version(replace(own.version, number=found.version.number + 1))
        self._is_compared = True
        return found.ids if continues else b""

    async def _adopt(self, found: BrokerPosition, own: BrokerPosition) -> None:
        """Saves the position found at the broker as this store's own."""
        version = found.version
        if (
            own.checkpoint is not None
            and not version.follows(own.version)
            and not self._state.spec.rereads
            and not self._services.registry.is_shipped(self._state.spec.component)
        ):
            version = replace(self._advance(version), id_suffix=f"/{uuid4().hex}")
            # Before the checkpoint goes back, so that a crash cannot leave it with the old suffix.
            await self._save_version(replace(own.version, id_suffix=version.id_suffix))
        if found.checkpoint is not None:
            await self.save_checkpoint(found.checkpoint)
        await self._services.save_checkpoint(f"ids.{self._source}", found.ids)
        await self._store.sources.save_positions(self._source, found.offsets)
        await self._save_version(replace(version, digest=(await self._read_store()).digest))

    async def _keep_publishing(self, is_holder: Callable[[], bool]) -> None:
        failures = 0
        while not await wait_for_event(self._has_ended, INTERVAL_S * min(failures + 1, REPEAT_INTERVALS)):
            try:
                await self._publish(is_holder, self.ids.take_recent())
                failures = 0
                self.problem = ""
            except Misnamed:
                self._state.changed.set()  # closes the source, and its next start reports the reason
            except _FAILURES as error:
                if (failures := failures + 1) == 2:  # one failure may be the end of a connection
                    self.problem = describe(error)
                    self._warn(f"S722 its position is not kept at the broker: {describe(error)}")

    async def _publish(self, is_holder: Callable[[], bool], ids: bytes) -> None:
        own = replace(await self._number_change(), ids=ids)
        now = asyncio.get_running_loop().time()
        if not is_holder():
            self._is_compared = False
            self._sent = None
            return
        if not self._is_compared and (await self._read_broker()).version.number > own.version.number:
            self._state.changed.set()  # another node has run it meanwhile, and only a closed source takes a position
            return
        self._is_compared = True
        if own.version.number and (own != self._sent or now >= self._send_again_at):
            body = self._frames.seal(msgspec.msgpack.encode(own))
            if len(body) > MAX_ANSWER_BYTES:  # the broker would close the channel of the deliveries
                raise FrameRejected(f"it has more than {MAX_ANSWER_BYTES >> 20} MiB")
            await self._broker.publish_position(self._source, body)
            self._sent = own
            self._send_again_at = now + REPEAT_INTERVALS * INTERVAL_S

    async def _number_change(self) -> BrokerPosition:
        """Returns the source's reading position from the store, and first raises its version number if it has
        changed.
        """
        count = self.ids.stored_count
        own = await self._read_store()
        if own.digest == own.version.digest and count == self._numbered_count:
            return own
        version = replace(self._advance(own.version), digest=own.digest)
        await self._save_version(version)
        self._numbered_count = count
        return replace(own, version=version)

    def _advance(self, version: PositionVersion) -> PositionVersion:
        number = version.number + 1
        return replace(version, number=number, readers={**version.readers, self._store.node: number})

    async def _save_version(self, version: PositionVersion) -> None:
        await self._services.save_checkpoint(f"version.{self._source}", msgspec.msgpack.encode(version))

    async def _read_store(self) -> BrokerPosition:
        read = self._services.checkpoint
        source = self._source
        component = self._state.spec.component
        version = await read(f"version.{source}", "")
        checkpoint = await read(source, "")
        offsets = await self._store.sources.positions(source)
        if offsets or (checkpoint and component.lag):  # with workers this opens every store
            offsets = await self._services.positions(source)
        saved = msgspec.msgpack.decode(version, type=PositionVersion) if version else PositionVersion()
        problems = [item for item in await self._store.read(read_problems) if item.source == source]
        return BrokerPosition(
            component.name, saved, checkpoint, dict(offsets), await read(source, "reset"), problems=problems
        )

    async def _read_broker(self) -> BrokerPosition:
        """Reads the source's position from the broker. It has the number 0 if there is none. Raises MarkUnavailable or
        Misnamed.
        """
        await self._register.confirm(self._state.route.name)
        data = await self._broker.read_mark(self._source)
        try:
            return (
                BrokerPosition()
                if data is None
                else msgspec.msgpack.decode(self._frames.open(data).data, type=BrokerPosition)
            )
        except msgspec.DecodeError, UnicodeDecodeError:
            self._warn("S722 its position at the broker is damaged or has an unknown key, so messages may be repeated")
            return BrokerPosition()

    def _warn(self, text: str) -> None:
        log.warning("%s: %s", self._source, text, extra={"component": self._source})
