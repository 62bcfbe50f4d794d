"""Counts the stored state, such as positions and keys, that a change of the configuration leaves without an owner.

All configurations here are bound: they have their stored names.
"""

import sqlite3
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

from msgspec import Struct

from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.engine.register.losses import OrphanedState, list_losses
from esb.engine.store.memory_kinds import MEMORY_KINDS, SHARED_MEMORY, count_by_user, read_subscribed
from esb.engine.store.reader import open_any_format
from esb.engine.store.shared_checkpoints import read_shared_checkpoint
from esb.errors import StoreError, counted, with_hint
from esb.message.part_names import PartKind


class LeftBehind(Struct, frozen=True):
    """The counts of the stored state that a change leaves unused for one route or target, with a hint for the user.

    `name` is a written name. `counts` has the keys of `MEMORY_KINDS`, and is None if a store cannot be read.
    """

    kind: PartKind
    name: str
    counts: Mapping[str, int] | None
    hint: str = ""

    def __str__(self) -> str:
        text = f"{self.kind} {self.name} leaves behind: {self.describe_counts()}"
        return with_hint(text, self.hint)

    def describe_counts(self) -> str:
        """The counts in words, such as "1 position, 5 source IDs"."""
        if self.counts is None:
            return "memory that could not be counted"
        kinds = {name: kind for name, kind in MEMORY_KINDS.items() if name in self.counts}
        texts = [counted(self.counts[name], kind.singular, kind.plural) for name, kind in kinds.items()]
        return ", ".join(texts) or "nothing so far"


class LeftStore(Struct, frozen=True):
    """Describes a route or target that moves to another worker's store, while these `kinds` of its state
    (`MEMORY_KINDS`) stay in the store in `folder`.
    """

    folder: Path
    kind: PartKind
    stored: str
    kinds: Collection[str]
    hint: str


def find_left_behind(
    before: Config,
    after: Config,
    folders: Sequence[Path],
    now: float,
    moved: Mapping[str, str] = {},
    left_stores: Sequence[LeftStore] = (),
) -> list[LeftBehind]:
    """Returns the stored state that a change from `before` to `after` leaves unused, summed over the stores in
    `folders`.

    Each of `left_stores` is in the result, also if it has no such state. It blocks, and raises no StoreError, because a
    warning must not stop a change.
    """
    found = count_losses(list_losses(before, after, moved), folders, now)
    found += _find_ended_pauses(before, after, folders, now, moved)
    for item in left_stores:
        name = after.names.shown(item.kind, item.stored)
        counts = _count(OrphanedState(item.kind, item.stored, name, dict.fromkeys(item.kinds)), [item.folder], now)
        found.append(LeftBehind(item.kind, name, counts, item.hint))
    return found


def count_losses(losses: Sequence[OrphanedState], folders: Sequence[Path], now: float) -> list[LeftBehind]:
    """Counts the stored state, such as positions and keys, that each `OrphanedState` names in the stores in `folders`.
    It leaves out those that have none.
    """
    found = [LeftBehind(loss.kind, loss.name, _count(loss, folders, now), loss.hint) for loss in losses]
    return [item for item in found if item.counts != {}]


def _find_ended_pauses(
    before: Config, after: Config, folders: Sequence[Path], now: float, moved: Mapping[str, str]
) -> Iterator[LeftBehind]:
    """Yields a warning for each paused target whose deliveries are moved to a target that is not paused. All other
    state of a target follows its deliveries.
    """

    def count(memory: str, target: str) -> int:
        counts = _count(OrphanedState("target", target, target, {memory: None}), folders, now)
        return sum(counts.values()) if counts else 0

    def is_paused(config: Config, target: str) -> bool:
        return any(spec.paused or spec.off for spec in config.find_targets([target])) or count("pauses", target) > 0

    for old, new in moved.items():
        if is_paused(before, old) and not is_paused(after, new):
            backlog = counted(count("waiting", old), "delivery", "deliveries")
            hint = f"it is paused, but its backlog of {backlog} will now be sent to {after.names.shown('target', new)}"
            yield LeftBehind("target", before.names.shown("target", old), {"pauses": 1}, hint)


def _count(loss: OrphanedState, folders: Sequence[Path], now: float) -> dict[str, int] | None:
    found = Counter[tuple[str, str]]()
    try:
        for folder in folders:
            with open_any_format(folder) as db:
                found.update(dict(_count_in_store(db, loss, now)))
            found.update(("positions", name) for name in loss.sources if has_shared_position(folder, name))
    except StoreError, OSError:
        return None
    sums = Counter[str]()
    for (memory, _), count in found.items():
        sums[memory] += 1 if memory in SHARED_MEMORY else count  # each worker has a copy of these
    return dict(sums)


def _count_in_store(db: sqlite3.Connection, loss: OrphanedState, now: float) -> Iterator[tuple[tuple[str, str], int]]:
    for memory, users in loss.users.items():
        for user, count in count_by_user(db, memory, loss.kind, loss.stored, now).items():
            if users is None or user in users:
                yield (memory, user), count
    for name in read_subscribed(db).keys() & loss.subscriptions:
        yield ("positions", name), 1


def has_shared_position(folder: Path, source: str) -> bool:
    """Whether the store is that of a worker, and a worker has saved a checkpoint for the source."""
    data = bus_data_folder(folder)
    return data != folder and read_shared_checkpoint(data, source) is not None
