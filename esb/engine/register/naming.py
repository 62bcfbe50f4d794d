"""Gives the routes and targets of a configuration their stored names, by the register in the data folder.

It only reads, so a start, a change and a command on a stopped bus come to the same result.
"""

import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from esb.config.locations import bus_data_folder, decode_names
from esb.config.model import Config
from esb.config.names.binding import bind
from esb.engine.register.matching import REGISTER_OWNER, Register, decode_register
from esb.engine.register.name_matching import Naming, Namings, Wanted, list_names, match_names, with_unrenamed
from esb.engine.register.source_marks import match_config, with_numbers
from esb.engine.store.config_changes import read_history
from esb.engine.store.outbox import engine_queries
from esb.engine.store.reader import open_any_format, query_each
from esb.engine.store.shared_checkpoints import read_shared_checkpoint
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.staged.key_owners import is_owner_target
from esb.errors import StoreError
from esb.message.part_names import Names, PartKind

_USED_NAMES: Final = f"""SELECT 'route', name FROM account_total WHERE book = 'messages'
UNION SELECT 'target', name FROM account_total WHERE book = 'deliveries' AND name NOT LIKE '%:%'
UNION {cursor_table.ROUTES_WITH_VALUES}
UNION SELECT scope, name FROM pause"""


def bind_offline(config: Config, rollback_to: str = "") -> Config:
    """Returns the configuration as a bus would run it, with the numbers of its sources. Raises StoreError."""
    register = match_offline(config, rollback_to)
    return with_numbers(with_names(config, register), register)


def match_offline(config: Config, rollback_to: str = "") -> Register:
    """Returns the record of stored names and source numbers that a bus would have with this configuration. Raises
    StoreError.
    """
    register = match_parts(read_known(config), config, rollback_to)
    return match_config(register, with_names(config, register))


def with_names(config: Config, register: Register) -> Config:
    """Returns the configuration with renamed routes and targets under the permanent names that the store uses.

    `register` is the result of `match_parts`.
    """
    names = Names(routes=_list_renamed(register.routes), targets=_list_renamed(register.targets))
    return config if names == config.names else bind(config, names)


def _list_renamed(known: Namings) -> dict[str, str]:
    return {stored: naming.name for stored, naming in sorted(known.items()) if naming.name != stored}


def match_parts(known: Register, config: Config, rollback_to: str = "") -> Register:
    """Decides under which names the store keeps the state of a configuration's routes and targets, so that a renamed
    one keeps its state.

    It returns the updated record of these names, and reads the stores if there are renames. `rollback_to` is the hash
    of the configuration that a rollback goes to. It differs from the hash of `config` if the rollback keeps the current
    users and keys.
    """
    if config.bus.broker != "embedded":
        known = _trust_was(known, config)  # other nodes may have run under these names
    earlier = _read_names(config, rollback_to or config.hash) if known.has_renames else None
    return replace(
        known,
        routes=_match_kind("route", known.routes, config, earlier),
        targets=_match_kind("target", known.targets, config, earlier),
    )


def _match_kind(kind: PartKind, known: Namings, config: Config, earlier: Names | None) -> dict[str, Naming]:
    wanted = _list_wanted(kind, config)
    stored = {} if earlier is None else {name: earlier.stored(kind, name) for name in wanted}
    return match_names(known, wanted, stored)


def _list_wanted(kind: PartKind, config: Config) -> Wanted:
    """Maps the name of each route, or each target, in the configuration file to its former name (`was`), or None.

    It includes those that this machine cannot run, which may have no spec.
    """
    written = config.written
    specs = written.routes if kind == "route" else written.targets
    unusable = written.stopped_routes if kind == "route" else written.absent_targets
    sections = written.raw_values.get(kind, {})
    wanted = {name: sections.get(name, {}).get("was") for name in unusable}
    return wanted | {name: spec.was for name, spec in specs.items() if not is_owner_target(name)}


def _trust_was(known: Register, config: Config) -> Register:
    """Accepts renames from names that the register has never seen: adds each unknown former name that a new route or
    target gives in `was`.

    It is for a register that cannot know all routes and targets that have run, such as those of other nodes.
    """

    def add_former(parts: Namings, wanted: Wanted) -> dict[str, Naming]:
        seen = list_names(parts)
        return with_unrenamed(parts, [was for name, was in wanted.items() if was and name not in seen])

    routes = add_former(known.routes, _list_wanted("route", config))
    targets = add_former(known.targets, _list_wanted("target", config))
    return replace(known, routes=routes, targets=targets)


def read_known(config: Config) -> Register:
    """Reads the saved record of the names and numbers under which a bus stores its routes, targets and sources.

    Stores from before 0.9 have no names in that record, so it gets the names that their rows have.
    """
    data = bus_data_folder(config.data_folder)
    register = read_register(data)
    if register.routes or register.targets:
        return register
    of_stores = list(_query_readable(data, _read_used_names))
    if not of_stores:
        return register
    register = read_register(data)  # another worker may have started meanwhile
    used = sorted(row for rows in of_stores for row in rows)
    routes = with_unrenamed(register.routes, [name for kind, name in used if kind == "route"])
    targets = with_unrenamed(register.targets, [name for kind, name in used if kind == "target"])
    return _trust_was(replace(register, routes=routes, targets=targets), config)


def read_register(data: Path) -> Register:
    """Reads the record of stored names and source numbers from the data folder of a bus. Raises StoreError."""
    stores = find_stores(data)
    saved = read_shared_checkpoint(data, REGISTER_OWNER) if stores.keys() - {0} else None
    if saved is None and 0 in stores:
        saved = next(iter(query_each([stores[0]], lambda db: cursor_table.read(db, REGISTER_OWNER))), None)
    return decode_register(saved)


def _read_used_names(db: sqlite3.Connection) -> list[tuple[str, str]] | None:
    """Returns the kind and the name of each route and target that has rows in the store, or None for a store that has
    never run.
    """
    used = db.execute(_USED_NAMES).fetchall()
    return used if used or read_history(db, 1) else None


def _read_names(config: Config, config_hash: str) -> Names | None:
    """Returns the stored names that the routes and targets had when this configuration last ran, or None if it has
    never run.
    """
    definitions = _query_readable(
        bus_data_folder(config.data_folder), lambda db: engine_queries.definition(db, config_hash)
    )
    return next(map(decode_names, definitions), None)


def _query_readable[T](data: Path, query: Callable[[sqlite3.Connection], T | None]) -> Iterator[T]:
    """Runs a query on each store of the bus, and yields the results that are not None. A store that is just being
    created, or is damaged, is skipped, so that it stops no other worker.
    """
    for folder in find_stores(data).values():
        try:
            with open_any_format(folder) as db:
                result = query(db)
        except StoreError:
            continue
        if result is not None:
            yield result
