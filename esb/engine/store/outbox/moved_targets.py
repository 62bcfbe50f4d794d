"""After `--move OLD=NEW`, the guards for repairs take the deliveries of OLD for those of NEW.

Only waiting deliveries are rewritten. Delivered and held ones keep the removed target, until they are sent again.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection

from esb.config.model import Config
from esb.engine.store.config_changes import read_moved_targets


def follow_move(db: sqlite3.Connection, config: Config, target: str) -> str:
    """Returns the target that gets the deliveries of this one."""
    return target if target in config.targets else read_moved_targets(db).get(target, target)


def with_moved(db: sqlite3.Connection, config: Config, targets: Collection[str]) -> list[str]:
    """Returns these targets, and then the removed ones that were moved to them."""
    moved = [old for old, new in read_moved_targets(db).items() if new in targets and old not in config.targets]
    return [*targets, *sorted(moved)]
