"""Makes a bus one worker of several."""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from functools import partial, reduce
from operator import or_
from typing import Any

import msgspec
from msgspec import Raw, Struct
from msgspec.structs import replace

from esb.admin.changes.store_moves import log_left_stores
from esb.admin.store.saved_owners import read_saved_owners
from esb.admin.store.source_positions import read_all_positions
from esb.config.model import Config
from esb.config.specs.components import SourceSpec
from esb.config.specs.routes import RouteSpec
from esb.engine.bus import Bus
from esb.engine.cluster import Cluster, ClusterContext
from esb.engine.ingress.source_runner import SourceState
from esb.engine.register.owners import Owners, RoutePlaces
from esb.engine.register.placing import place_routes
from esb.engine.reload import ChangeSteps
from esb.engine.routing.reply_correlation import encode_reply
from esb.engine.slots import Setup
from esb.engine.store.records import SenderStatus
from esb.engine.store.staged.released_keys import claim_key
from esb.engine.store.staged.stages import KeyClaim
from esb.engine.store.store import Store
from esb.errors import Busy, StoreError
from esb.features.cluster.forwarded_messages import AcceptResult, to_incoming, to_result
from esb.features.cluster.nodes.member_list import local_member
from esb.features.cluster.nodes.membership import Membership
from esb.features.workers.common_stop import SourcesEndedRequest, outlast_other_sources, wait_for_own_sources
from esb.features.workers.message_forwarding import (
    AcceptRequest,
    CallerGone,
    MessageForwarding,
    StatusRequest,
    WorkerRequest,
)
from esb.features.workers.news_socket import NewsSocket
from esb.features.workers.ownership import Ownership, describe_divided_groups
from esb.features.workers.repeats.by_content import DigestRequest
from esb.features.workers.repeats.by_key import KeyRequest
from esb.features.workers.repeats.finder import OutcomeAtWorker, OutcomeRequest, RepeatFinder, ReplyRequest
from esb.features.workers.retired_stores import read_retired_ids
from esb.features.workers.shared_limits import SharedLimits
from esb.features.workers.worker_group import WorkerGroup
from esb.plugin.sources import Accept, Accepted, PlanResult, RefusedRows, Share

log = logging.getLogger("esb.cluster")


class RequestHandler:
    """Answers the requests of other workers, such as forwarded messages and lookups of keys.

    `accept` returns the acceptor for the names of route and source. `wait_for_outcome` returns when a message is
    planned completely. `handlers` answer the requests of other features, by their type.
    """

    def __init__(
        self,
        store: Store,
        accept: Callable[[str, str], Accept],
        wait_for_outcome: Callable[[str], Awaitable[PlanResult]],
        handlers: Mapping[type, Callable[..., Awaitable[object]]] = {},
        learn_places: Callable[[str, RoutePlaces | None, float], None] = lambda route, places, now: None,
    ) -> None:
        kinds: list[Any] = [WorkerRequest, *handlers]
        self._decode = msgspec.msgpack.Decoder(reduce(or_, kinds)).decode
        self._handlers = handlers
        self._learn_places = learn_places
        self._store = store
        self._accept = accept
        self._waiting: dict[str, AcceptRequest] = {}
        self._wait_for_outcome = wait_for_outcome

    async def __call__(self, request: Raw) -> Any:
        match self._decode(request):
            case AcceptRequest() as asked:
                self._learn_places(asked.route, asked.places, self._store.clock.now())
                return list(map(_to_result, await self._accept_messages(asked)))
            case CallerGone(ticket):
                return self._waiting.pop(ticket, None) is not None
            case OutcomeRequest(uid):
                return await self._wait_for_outcome(uid)
            case StatusRequest(uid):
                return await self._store.sources.sender_status(uid)
            case KeyRequest() as asked:
                self._learn_places(asked.messages[0].route, asked.places, self._store.clock.now())
                return await asked.answer(self._store)
            case DigestRequest() as compared:
                return await compared.answer(self._store)
            case KeyClaim() as claim:
                return await self._store.write(partial(claim_key, claim=claim))
            case other:
                return await self._handlers[type(other)](other)

    async def _accept_messages(self, request: AcceptRequest) -> Any:
        messages = list(map(to_incoming, request.messages))
        try:
            accept = self._accept(request.route, request.source)
        except KeyError:
            return [StoreError(f"route {request.route} does not run here")] * len(messages)
        if request.ticket:
            self._waiting[request.ticket] = request
            messages = [replace(item, is_abandoned=lambda: request.ticket not in self._waiting) for item in messages]
        try:
            return await accept.many(messages)
        finally:
            self._waiting.pop(request.ticket, None)


def _to_result(accepted: Accepted | Exception) -> AcceptResult:
    """Builds the reply to the worker that has forwarded a message here.

    For a duplicate whose original is at a third worker, the reply names that worker.
    """
    result = to_result(accepted)
    if isinstance(accepted, Accepted) and isinstance(accepted.planned, OutcomeAtWorker):
        return replace(result, worker=accepted.planned.worker)
    return result


class AllWorkers:
    """Queries that need the stores of all workers: the state of a message, and the position of a source."""

    def __init__(self, store: Store, workers: WorkerGroup) -> None:
        self._store = store
        self._workers = workers

    async def sender_status(self, uid: str) -> SenderStatus | None:
        """The state of a message, as far as its sender may know it. None when no worker that replies knows it (any
        more)."""
        status = await self._store.sources.sender_status(uid)
        if status is not None:
            return status
        others = await asyncio.gather(*(self._status_at(number, uid) for number in self._workers.find_all_others()))
        return next((item for item in others if item is not None), None)

    async def checkpoint(self, source: str, name: str) -> bytes | None:
        """The newest position of a source, whichever worker ran it."""
        return (None if name else self._workers.read_checkpoint(source)) or await self._store.sources.checkpoint(
            source, name
        )

    async def save_checkpoint(self, source: str, checkpoint: bytes) -> None:
        """Commits the position of a source, and saves it for the worker that runs the source next."""
        await self._store.sources.save_checkpoint(source, checkpoint)
        self._workers.save_checkpoint(source, checkpoint)

    async def positions(self, source: str) -> Mapping[str, int]:
        """The offset of the last stored message of each partition, whichever worker has stored it."""
        return await asyncio.to_thread(read_all_positions, self._workers.folder, source)

    async def _status_at(self, number: int, uid: str) -> SenderStatus | None:
        try:
            return await self._workers.request(number, StatusRequest(uid), SenderStatus | None)  # type: ignore[arg-type]
        except Busy, StoreError:
            return None


def join_workers(setup: Setup, cluster: Cluster, context: ClusterContext) -> Cluster:
    """Returns `cluster` with the parts that workers share: placement, limits, forwarding and the lookup of repeats.
    With a broker each worker is a node too, and the node has the members and the state.
    """
    config = setup.running.config
    services = setup.running.services
    store = setup.store
    group = setup.parts[WorkerGroup]
    saved = read_saved_owners(group.folder) or Owners()
    owners = place_routes(saved, config, group.count, setup.clock.now())
    _record_owners(group, config, saved, owners)
    ownership = setup.parts.add(Ownership(config, group.count, owners))
    has_broker = config.bus.broker != "embedded"
    stores = AllWorkers(store, group)
    services.store.checkpoint = stores.checkpoint
    services.store.save_checkpoint = stores.save_checkpoint
    services.store.positions = stores.positions
    services.store.sender_status = stores.sender_status
    repeats = RepeatFinder(group, ownership, store)
    cluster = replace(
        cluster,
        placement=WorkerPlacement(group, ownership, has_broker=has_broker),
        runs_source=partial(_runs_source, group, ownership),
        limits=SharedLimits(group, setup.clock),
        forwarding=MessageForwarding(group, ownership, store, repeats),
        other_stores=repeats,
    )
    if has_broker:
        return cluster
    member = local_member(store.node, config, group.own_folder)
    news = NewsSocket(group.store_folder(group.number))
    retired_ids = read_retired_ids(group.folder)
    membership = Membership(member, news, store, setup.clock, context.on_notice, retired_ids)
    return replace(
        cluster,
        membership=setup.parts.add(membership),
        owns_state=lambda route, key: ownership.group_owners.get(route, group.number) == group.number,
    )


def _runs_source(group: WorkerGroup, ownership: Ownership, route: RouteSpec, source: SourceSpec) -> bool:
    """Whether this worker runs a source. A regular worker runs all sources. A retired worker reads the events in its
    store, and runs those sources of its routes that need one process. The other workers listen for it.
    """
    if 1 <= group.number <= group.count or "subscription" in source.traits:
        return True
    return source.runs_on_one_node and ownership.group_owners.get(route.name) == group.number


def change_owners(bus: Bus, config: Config) -> ChangeSteps:
    """Returns the steps of a configuration change that assign its routes to the workers' stores, and publish its
    hash.
    """
    return ChangeSteps(
        before_swap=partial(_switch_owners, bus, config),  # the swap chooses the sources by them
        after_swap=partial(bus.parts[Membership].apply_config, config),
    )


def _switch_owners(bus: Bus, config: Config) -> None:
    group = bus.parts[WorkerGroup]
    ownership = bus.parts[Ownership]
    before = ownership.owners
    owners = place_routes(before, config, group.count, bus.clock.now())
    _record_owners(group, config, before, owners)
    ownership.apply(config, owners)
    _renew_leases(bus, before, owners)
    if group.number == 1 and owners != before:
        counting = asyncio.to_thread(log_left_stores, before, owners, config, bus.clock.now())
        bus.tasks.start(counting, name="memory in other stores")


def _renew_leases(bus: Bus, before: Owners, owners: Owners) -> None:
    """Restarts the sources that run in only one worker when their route is assigned to another worker's store, so that
    they move with it.
    """
    for state in bus.inbound.sources:
        name = state.route.name
        if state.spec.runs_on_one_node and before.routes[name].place != owners.routes[name].place:
            state.changed.set()


def _record_owners(group: WorkerGroup, config: Config, before: Owners, owners: Owners) -> None:
    """Saves which store owns each route, if that has changed, and warns of divided groups. Each worker saves this
    record before it stores a message by it.
    """
    if owners != before:
        try:
            group.save_owners(owners)
        except OSError as error:
            log.error(
                "it cannot be recorded which worker has which route: %s. The next start computes that again", error
            )
    if group.number == 1 and owners.apart:
        log.warning("%s", describe_divided_groups(config, owners))


class RefusalRequest(Struct, frozen=True, tag="refused"):
    """Asks for the next file of a source of which a target has refused rows."""

    source: str
    returned: RefusedRows | None


def share_refusals(bus: Bus) -> None:
    """Lets a source that runs in only one worker learn which rows of its files the targets have refused, whichever
    worker has stored them.
    """
    group = bus.parts[WorkerGroup]
    read = bus.staged.splitter.next_refused

    async def read_all(source: str, returned: RefusedRows | None) -> RefusedRows | None:
        found = await read(source, returned)
        request = RefusalRequest(source, returned)
        if source in group.shared_sources:
            return found
        for number in group.find_all_others():
            with suppress(Busy, StoreError):
                found = await group.request(number, request, RefusedRows | None) or found  # type: ignore[arg-type]
        return found

    group.add_handler(RefusalRequest, lambda asked: read(asked.source, asked.returned))
    bus.services.refusal_reader = read_all


@asynccontextmanager
async def serve_requests(bus: Bus) -> AsyncIterator[None]:
    """Handles the requests of the other workers while the block runs, and then until their sources have ended."""
    group = bus.parts[WorkerGroup]
    group.add_handler(SourcesEndedRequest, partial(wait_for_own_sources, bus))
    group.add_handler(ReplyRequest, partial(_reply_to_repeat, bus))
    handler = RequestHandler(
        bus.store, bus.inbound.acceptor_for_worker, bus.staged.wait_planned, group.handlers, bus.parts[Ownership].learn
    )
    async with group.serve(handler):
        yield
        await outlast_other_sources(bus)


async def _reply_to_repeat(bus: Bus, asked: ReplyRequest) -> bytes:
    waiter = bus.inbound.reply_waiter(asked.route)
    return encode_reply(await waiter.reply_to_repeat(asked.first.uid, asked.first.state))


class WorkerPlacement:
    """Decides which workers of a machine run a source.

    A source that listens runs in all workers. So does one that polls, if it can be shared and no order depends on it.
    Any other runs in one worker.
    """

    def __init__(self, workers: WorkerGroup, ownership: Ownership, *, has_broker: bool) -> None:
        self._workers = workers
        self._ownership = ownership
        self._has_broker = has_broker

    def __call__(self, state: SourceState) -> AbstractAsyncContextManager[Share]:
        if not state.spec.runs_on_one_node:
            return nullcontext(Share())
        workers = self._workers
        component = state.spec.component
        owner = self._ownership.group_owners.get(state.route.name)
        # With a broker each worker is a node of the group, and one of them gets the lease.
        is_placed = state.spec.placement is not None or state.spec.is_sole_reader
        is_shareable = not self._has_broker and not is_placed and owner is None
        if is_shareable and component.shares is not None and component.shares(state.spec.options):
            return workers.share(state.name)
        return workers.lease(state.name, workers.key_owner(state.name) if owner is None else owner, state.changed.set)

    def exclusive(self, name: str, on_release: Callable[[], None]) -> AbstractAsyncContextManager[object]:
        return self._workers.lease(name, self._workers.key_owner(name), on_release)
