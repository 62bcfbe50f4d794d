"""The places at which a configuration names a table, and the check of their `editors` and `approvers`."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import product
from typing import Any, Literal

from msgspec import Struct

from esb.config.model import Config
from esb.config.sections.access.users import check_listed_names, is_person
from esb.config.sections.files.config_files import QUERY_RESULT_SUFFIX
from esb.config.sections.option_values import leaves
from esb.config.sections.tables.holidays import FUNCTION, is_named
from esb.config.specs.components import Place
from esb.config.toml.diagnostics import Diagnostics, suggest_name

TableKind = Literal["routing", "decision", "lookup", "holidays"]


class TableUse(Struct, frozen=True):
    """One place that names a table. `file` is "" for cases that are written in their route."""

    kind: TableKind
    file: str
    place: Place
    options: Mapping[str, Any] = {}

    @property
    def name(self) -> str:
        return self.file or f"route.{self.place[1]}"


def find_table_uses(config: Config) -> Iterator[TableUse]:
    """Every use of a table in a valid configuration."""
    values = config.raw_values
    for name, route in values.get("route", {}).items():
        cases = route.get("cases")
        sources = route.get("from", [])
        if isinstance(cases, Mapping):
            yield TableUse("routing", cases["table"], ("route", name, "cases"), cases)
        elif cases:
            yield TableUse("routing", "", ("route", name, "cases"))
        listed = sources if isinstance(sources, list) else [sources]
        for source in listed:
            yield from _holidays(source, ("route", name, "from"))
    for name, options in values.get("decision", {}).items():
        yield TableUse("decision", options["csv"], ("decision", name), options)
    for name, options in values.get("lookup", {}).items():
        yield TableUse("lookup", options.get("csv") or name + QUERY_RESULT_SUFFIX, ("lookup", name), options)
    for section in ("target", "alert"):
        for name, options in values.get(section, {}).items():
            yield from _holidays(options, (section, name))
    yield from _workdays(config)


def _workdays(config: Config) -> Iterator[TableUse]:
    """Yields each use of a holiday file by `addWorkdays` in the expressions of the configuration."""
    if not config.holiday_files:
        return
    for place, text in leaves(config.raw_values):
        if isinstance(text, str) and FUNCTION in text and place[0] != "test":
            yield from (TableUse("holidays", file, place) for file in config.holiday_files if is_named(file, text))


def _holidays(section: Mapping[str, Any], place: Place) -> Iterator[TableUse]:
    if "window" not in section:
        return
    if named := section.get("except"):
        options = named if isinstance(named, Mapping) else {"table": named}
        yield TableUse("holidays", options["table"], (*place, "except"), options)


def _list_names(uses: Sequence[TableUse]) -> Iterator[str]:
    """Each name in the `editors` and `approvers` of tables."""
    for use, key in product(uses, ("editors", "approvers")):
        yield from use.options.get(key, ())


def check_table_rights(config: Config, diagnostics: Diagnostics) -> None:
    """Reports editors and approvers who are no users, or who could never change their table."""
    uses = [] if diagnostics.errors else list(find_table_uses(config))
    check_listed_names(config, _list_names(uses), diagnostics)
    approved = {use.name for use in uses if use.options.get("approvers")}
    with_parts = {use.name for use in uses if use.options.get("templates")}
    for use in uses:
        for key in ("editors", "approvers"):
            for index, name in enumerate(use.options.get(key, ())):
                if not is_person(name, config.raw_values):
                    hint = suggest_name(name, config.users) if config.users else f"add [user.{name}]"
                    diagnostics.add((*use.place, key, index), "E940", f'{key}: there is no user "{name}"', hint)
            if use.options.get(key) and use.options.get("sql"):
                diagnostics.add((*use.place, key), "E940", "rows from a database cannot be edited", f"leave {key} out")
        if (config.bus.approve or use.name in with_parts) and use.options.get("editors") and use.name not in approved:
            cause = "[bus] approve" if config.bus.approve else "templates"
            message = f"with {cause}, a table with editors needs approvers"
            diagnostics.add((*use.place, "editors"), "E940", message, 'write approvers = ["NAME"]')
