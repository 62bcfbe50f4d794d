"""Asks the former stores of a route whether they have the equal of a message that a broker has returned without an id.

A route has former stores after the number of workers has changed, which may happen between a crash and the return.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.register.owners import OwningStores
from esb.engine.store.outbox.idempotency.returned_messages import find_known_digests
from esb.engine.store.records import Acceptance
from esb.engine.store.store import Store
from esb.errors import Busy, StoreError
from esb.features.workers.worker_group import WorkerGroup


class DigestRequest(Struct, frozen=True, tag="has_digest"):
    """Asks a worker which of these digests belong to the newest messages that it has stored from a source."""

    source: str
    digests: set[bytes]

    async def answer(self, store: Store) -> set[bytes]:
        return await store.write(partial(find_known_digests, source=self.source, digests=self.digests))


async def with_doubts(
    workers: WorkerGroup, acceptances: Sequence[Acceptance], places: Sequence[OwningStores], stores: Collection[int]
) -> Sequence[Acceptance]:
    """Notes in each returned message whether one of the `stores` in these former `places` may have it.

    The messages are of one source. A store that cannot be asked may have any of them.
    """
    asked: defaultdict[int, set[bytes]] = defaultdict(set)
    for acceptance in acceptances:
        sighting = acceptance.sighting
        if sighting is None or not sighting.has_returned:
            continue
        for place in places:
            worker = place.find_store(acceptance.message.route, "", key=None, source_id=sighting.digest.hex())
            if worker is not None and worker in stores:
                asked[worker].add(sighting.digest)
    known: set[bytes] = set()
    for worker, digests in asked.items():
        try:
            known |= await workers.request(worker, DigestRequest(acceptances[0].source, digests), set[bytes])
        except Busy, StoreError:
            known |= digests
    return [_with_doubt(acceptance, known) for acceptance in acceptances]


def _with_doubt(acceptance: Acceptance, known: set[bytes]) -> Acceptance:
    sighting = acceptance.sighting
    if sighting is None or not sighting.has_returned or sighting.digest not in known:
        return acceptance
    return replace(acceptance, sighting=replace(sighting, may_be_elsewhere=True))
