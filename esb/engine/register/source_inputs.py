"""Says whether two sources read the same input.

The rule that matches them decides. Only the adapter can tell whether two addresses are spellings of one folder.
"""

import asyncio
import posixpath
from typing import Final, Literal

from msgspec import Struct

from esb.clock import SystemClock
from esb.config.model import Config
from esb.config.specs.components import SourceSpec
from esb.config.specs.fingerprints import Marks
from esb.engine.register.matching import Rule, find_rule
from esb.engine.routing.component_services import BusServices
from esb.errors import EsbError
from esb.plugin.declarations.location import Location
from esb.plugin.registry import Registry

LOOKUP_TIMEOUT_S: Final = 10.0

FolderChange = Literal["none", "server", "folder", "unknown"]
"""What differs between the folders of two sources. "unknown": their server could not be asked."""


class KnownSource(Struct, frozen=True):
    """The identity of a source that has run before: its route, its name and the fingerprints of its settings.

    `route` and `name` are the permanent names that the store uses.
    """

    route: str
    name: str
    marks: Marks


class ConfiguredSource(KnownSource, frozen=True):
    """A source of the configuration before or after a change: its identity together with its full settings (`spec`)."""

    spec: SourceSpec


def needs_position(spec: SourceSpec) -> bool:
    """Whether only its position keeps a source from reading again. The broker of one with `seek` keeps that itself."""
    component = spec.component
    if component.position is not None:
        return spec.rereads is not False and component.seek is None
    is_timer = component.trusted and component.locations is None
    return spec.may_reread and not is_timer


def leaves_files(spec: SourceSpec) -> bool:
    """Whether a source remembers the items of a folder, instead of removing them."""
    return bool(spec.rereads) and spec.component.real_location is not None


class Inputs:
    """Finds out whether two sources read the same input. It may ask their server, with the logins and the folder of the
    new configuration, and so it blocks.
    """

    def __init__(self, config: Config, registry: Registry) -> None:
        self._config = config
        self._registry = registry
        self._real_folders: dict[tuple[str, Marks], Location | None] = {}

    def is_same(self, old: KnownSource, new: ConfiguredSource, rule: Rule | None = None) -> bool:
        """Whether the source `new` reads the input that `old` has read. `rule` is the one that has matched them, if
        they have one name.
        """
        rule = rule or find_rule(old.marks, new.marks)
        if rule in ("settings", "options"):
            return True
        if rule == "address":
            names_only_server = new.spec.component.locations is not None and not new.spec.locations
            return not names_only_server or (isinstance(old, ConfiguredSource) and _has_same_query(old.spec, new.spec))
        if not isinstance(old, ConfiguredSource) or not (leaves_files(old.spec) and leaves_files(new.spec)):
            return False
        shares_names = bool(_list_patterns(old.spec) & _list_patterns(new.spec))
        return shares_names and self.compare_folders(old, new) == "none"

    def compare_folders(self, old: ConfiguredSource, new: ConfiguredSource) -> FolderChange:
        """Returns what differs between the folders of two sources: "none", "server", "folder" or "unknown". It asks a
        server only if both sources name it, so that no login goes to a server for which it was not meant.
        """
        if old.marks.kind != new.marks.kind:
            return "folder"
        written = _written_folder(old.spec)
        wanted = _written_folder(new.spec)
        if written is not None and wanted is not None:
            if written.server != wanted.server:
                return "server" if written.name == wanted.name else "folder"
            if written == wanted and old.spec.folder == new.spec.folder:
                return "none"
        earlier = self._find_real_folder(old)
        later = None if earlier is None else self._find_real_folder(new)
        if earlier is None or later is None:
            return "unknown"
        if earlier.name != later.name:
            return "folder"
        return "none" if earlier.server == later.server else "server"

    def _find_real_folder(self, source: ConfiguredSource) -> Location | None:
        key = (source.name, source.marks)
        if key not in self._real_folders:
            try:
                self._real_folders[key] = asyncio.run(self._ask_adapter(source))
            except EsbError, OSError:
                self._real_folders[key] = None
        return self._real_folders[key]

    async def _ask_adapter(self, source: ConfiguredSource) -> Location | None:
        ask = source.spec.component.real_location
        if ask is None:
            return None
        async with BusServices(self._config, self._registry, SystemClock()) as services:
            async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                return await ask(source.spec.options, services.context(source.spec, source.name))


def _has_same_query(old: SourceSpec, new: SourceSpec) -> bool:
    return getattr(old.options, "query", None) == getattr(new.options, "query", None)


def has_same_table(old: SourceSpec, new: SourceSpec) -> bool:
    """Whether two sources name the same server and table. Their locations also say which rows they take."""
    if old.component.name != new.component.name or old.main_value != new.main_value:
        return False
    return getattr(old.options, "table", None) == getattr(new.options, "table", None)


def _written_folder(spec: SourceSpec) -> Location | None:
    """The folder that a source declares, without the differences of spelling that need no lookup."""
    for location in spec.locations:
        folder = location.name.rpartition("/")[0].removesuffix("/**")
        return Location(location.server, posixpath.normpath(folder))
    return None


def _list_patterns(spec: SourceSpec) -> set[str]:
    return {location.name.rpartition("/")[2] for location in spec.locations}
