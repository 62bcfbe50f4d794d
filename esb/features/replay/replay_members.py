"""Asks the other workers and nodes for the results of their parts of a replay."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from esb.engine.bus import Bus
from esb.engine.store.reader import open_reader
from esb.errors import EsbError
from esb.features.replay import records

_FAILED_PHASES: Final = frozenset({"failed", "slow"})


def has_other_members(bus: Bus) -> bool:
    """Whether other stores can have a part in a replay."""
    return bus.cluster.node.is_clustered or bool(bus.cluster.workers.others)


async def has_failed_elsewhere(bus: Bus, name: str) -> bool:
    """Whether an item of this replay has failed again in another store, or had no outcome in time. A member that cannot
    be asked counts as one without a failure."""
    if bus.cluster.node.is_clustered:
        found = await bus.cluster.membership.request("GET", "/replays/{name}", msgspec.json.encode({"name": name}))
        phases = [msgspec.json.decode(body)["phase"] for status, body in found.replies.values() if status == 200]
    else:
        folders = map(bus.cluster.workers.store_folder, bus.cluster.workers.others)
        phases = [await asyncio.to_thread(_read_phase, folder, name) for folder in folders]
    return not _FAILED_PHASES.isdisjoint(phases)


def _read_phase(folder: Path, name: str) -> str:
    with suppress(EsbError), open_reader(folder) as reader:
        if (run := reader.query(records.read_run, name)) is not None:
            return run.phase
    return ""
