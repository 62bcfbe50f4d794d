"""Imports a shipped plugin when one of its components is used. A bus uses few of them."""

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import cache
from importlib import import_module
from types import ModuleType
from typing import Any, Final, Protocol, cast

from esb.plugin.component import Component, Kind
from esb.plugin.validation import HOOK_KINDS, PLUGIN_API_VERSION, Contributions
lazy from esb.message.csv.csv_reader import CsvRecord

Key = tuple[Kind, str]
_HOOK_BY_KIND: Final = frozendict({kind: hook for hook, kind in HOOK_KINDS.items()})


class Components(Mapping[Key, Component[Any]]):
    """The components by kind and name.

    In `items` the name of a module may take the place of a component. That module is imported when the component is
    first looked up.
    """

    def __init__(self, items: Mapping[Key, Component[Any] | str]) -> None:
        self._items = items

    def __getitem__(self, key: Key) -> Component[Any]:
        item = self._items[key]
        kind, name = key
        return _import_components(item, kind)[name] if isinstance(item, str) else item

    def loaded(self) -> list[Component[Any]]:
        """Returns the components of plugins that are imported at every start."""
        return [item for item in self._items.values() if not isinstance(item, str)]

    def __contains__(self, key: object) -> bool:
        return key in self._items

    def __iter__(self) -> Iterator[Key]:
        return iter(self._items)

    def __len__(self) -> int:
        return len(self._items)


def listed_contributions() -> dict[str, Contributions]:
    """Returns the contributions of the plugins in `esb_plugins.ON_DEMAND` by module, without importing them."""
    contributions = {}
    for name, components in import_module("esb_plugins").ON_DEMAND.items():
        module = f"esb_plugins.{name}"
        keys = [cast("Key", tuple(component.split())) for component in components.split(",")]
        contributions[module] = Contributions(dict.fromkeys(keys, module), api=PLUGIN_API_VERSION)
    return contributions


def file_reader(suffix: str) -> Callable[[bytes], Any] | None:
    """Returns the reader in `esb_plugins.FILE_READERS` for a file of the configuration, or None when there is none.

    It raises ImportError without its library, and DecodeError.
    """
    name = import_module("esb_plugins").FILE_READERS.get(suffix)
    return None if name is None else import_module(f"esb_plugins.{name}").read_file


def wsdl_reader() -> ModuleType:
    """Returns the module with `read_documents`, `Definitions` and `compile_element`, for a contract in a WSDL."""
    return import_module(f"esb_plugins.{import_module('esb_plugins').WSDL_READER}")


def lookup_reader() -> Component[Any]:
    """Returns the component that reads the rows of a lookup from a database.

    When it is opened, it gives pages with the `names` of the columns and the `values` of the rows.
    """
    module = import_module(f"esb_plugins.{import_module('esb_plugins').LOOKUP_READER}")
    return cast("Component[Any]", module.LOOKUP)


def plain_sql_column(name: str) -> str:
    """Returns the name of a column of a database without its quotes, as `lookup_reader` gives it."""
    module = import_module(f"esb_plugins.{import_module('esb_plugins').SQL_NAMES}")
    return str(module.plain_column(name))


class TextTable(Protocol):
    """A table that was read from CSV. Each fault has a record, the index of its cell, a message and a hint."""

    delimiter: str
    columns: tuple[str, ...]
    rows: list[CsvRecord]
    faults: list[tuple[CsvRecord, int, str, str]]
    titles: list[int]
    long_rows: list[CsvRecord]


def table_reader(
    suffix: str,
) -> Callable[[bytes, str, str, int, int | None, Collection[str]], Iterator[tuple[int, list[Any]]]] | None:
    """Returns the reader in `esb_plugins.TABLE_READERS` for a table of the configuration, or None when there is none.

    It gets the content, a sheet, a range, the largest size and the most rows, and yields the header and the rows with
    their lines. It raises ImportError without its library, DecodeError and OptionError.
    """
    entry = import_module("esb_plugins").TABLE_READERS.get(suffix.lower())
    return None if entry is None else import_module(f"esb_plugins.{entry[0]}").read_table


def read_text_table(data: bytes, delimiter: str | None, wanted: frozenset[str], max_rows: int | None) -> TextTable:
    """Reads a table of the configuration that is no workbook, with `esb_plugins.TEXT_TABLE_READER`."""
    module = import_module(f"esb_plugins.{import_module('esb_plugins').TEXT_TABLE_READER}")
    return cast("TextTable", module.TextTable(data, delimiter, wanted, max_rows))


def table_writer(suffix: str) -> ModuleType:
    """Returns the module with `write_table`, `rewrite_table` and `read_version`.

    Raises ImportError without its library.
    """
    return import_module(f"esb_plugins.{import_module('esb_plugins').TABLE_READERS[suffix.lower()][0]}.table_writer")


def table_extra(suffix: str) -> str:
    """Returns the extra of esb that is needed to read a table with this suffix."""
    return str(import_module("esb_plugins").TABLE_READERS[suffix.lower()][1])


@cache
def _import_components(module: str, kind: Kind) -> dict[str, Component[Any]]:
    """Imports a shipped plugin, and returns its components of this kind by name."""
    return {component.name: component for component in getattr(import_module(module), _HOOK_BY_KIND[kind])()}
