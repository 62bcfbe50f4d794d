"""Finds out whether a change takes back the promotion of a canary. A promotion writes no file, so a plan or a reload of
the earlier file would do that, as a rollback does."""

import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec

from esb.admin.changes.superseded_files import select_superseding
from esb.config.locations import StoredConfig, read_companion_files
from esb.config.model import Config
from esb.config.toml import syntax
from esb.engine.store.config_changes import RecordedChange
from esb.engine.store.outbox.engine_queries import definition
from esb.errors import ConfigError, join_first

MAX_NAMED_PARTS: Final = 3
_TRIAL_SETTING: Final = ("bus", "canary")

type Place = tuple[str | int, ...]
type Values = Mapping[Place, object]


def describe_undone_promotion(
    db: sqlite3.Connection, history: Sequence[RecordedChange], running: Config, wanted: Config, *, is_rollback: bool
) -> list[str]:
    """Returns a warning if `wanted` takes back a part of the newest promotion in this history."""
    promotion = next((item for item in history if item.what == "promote"), None)
    if promotion is None:
        return []
    return _describe(db, promotion, _values_of(running), wanted, is_rollback=is_rollback)


def describe_undone_at_start(db: sqlite3.Connection, history: Sequence[RecordedChange], started: Config) -> str:
    """Returns a warning if a start with other files takes back a promotion that was not written to them, or ""."""
    promotion = next((item for item in select_superseding(history) if item.what == "promote"), None)
    present = None if promotion is None else _read_values(db, history[0].plan.after)
    if promotion is None or present is None:
        return ""
    return "".join(_describe(db, promotion, present, started, is_rollback=False))


def _describe(
    db: sqlite3.Connection, promotion: RecordedChange, present: Values, wanted: Config, *, is_rollback: bool
) -> list[str]:
    earlier = _read_values(db, promotion.plan.before)
    promoted = _read_values(db, promotion.plan.after)
    if earlier is None or promoted is None:
        return []
    future = _values_of(wanted)
    places = [
        place
        for place in {*earlier, *promoted}
        if earlier.get(place) != promoted.get(place) == present.get(place) != future.get(place)
        and (is_rollback or future.get(place) in (earlier.get(place), None))  # a third value is a further edit
        and place[:2] != _TRIAL_SETTING
    ]
    parts = sorted({" ".join(map(str, place[:2])) for place in places})
    return [f"this undoes the promotion of the canary, in {join_first(parts, MAX_NAMED_PARTS)}"] if parts else []


def _values_of(config: Config) -> Values:
    return _list_values(config.file_texts, read_companion_files(config))


def _read_values(db: sqlite3.Connection, config_hash: str) -> Values | None:
    """The values of a stored configuration. None if it is gone, or cannot be read any more."""
    content = definition(db, config_hash)
    if content is None:
        return None
    try:
        stored = msgspec.msgpack.decode(content, type=StoredConfig)
        return _list_values(stored.texts, stored.beside)
    except ConfigError, msgspec.DecodeError:
        return None


def _list_values(texts: Mapping[str, str], companions: Mapping[str, bytes]) -> Values:
    """Each value of a configuration by its place, whatever file has it. A companion file is one value."""
    values: dict[Place, object] = {(name,): content for name, content in companions.items()}
    for name, text in texts.items():
        values.update(_flatten((), syntax.parse(text, name)))
    return values


def _flatten(place: Place, value: object) -> Iterator[tuple[Place, object]]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _flatten((*place, key), inner)
    elif isinstance(value, list):
        for index, inner in enumerate(value):
            yield from _flatten((*place, index), inner)
    else:
        yield place, value
