"""Follows the moves of removed targets (`--move OLD=NEW`), so that the guards for repairs treat deliveries of OLD as
those of NEW.

Only waiting deliveries are rewritten. Delivered and held ones keep the removed target, until they are sent again.
"""

import sqlite3
from collections.abc import Collection

from esb.config.model import Config
from esb.engine.store.config_changes import read_moved_targets


def follow_move(db: sqlite3.Connection, config: Config, target: str) -> str:
    """Returns the target to which a removed target was moved, or else the target itself."""
    return target if target in config.targets else read_moved_targets(db).get(target, target)


def with_moved(db: sqlite3.Connection, config: Config, targets: Collection[str]) -> list[str]:
    """Returns these target names, followed by those of the removed targets whose deliveries were moved to them (`--move
    OLD=NEW`).
    """
    moved = [old for old, new in read_moved_targets(db).items() if new in targets and old not in config.targets]
    return [*targets, *sorted(moved)]
