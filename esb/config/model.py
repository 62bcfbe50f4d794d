"""The whole configuration as one typed value. `specs/` has the types of its sections.

The loader builds it from `routes.toml`, and the higher layers read it.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

from msgspec import Struct, field
from msgspec.structs import replace

from esb.config.contracts.contract import CompiledSchemas
from esb.config.contracts.known_fields import KnownFields
from esb.config.map_fields import MapSpec
from esb.config.policies.alerts import Alert, Channel
from esb.config.policies.retry import RetryPolicy
from esb.config.specs.access import AuthSpec, GroupSpec, UserSpec
from esb.config.specs.bus import BusSettings, Listener
from esb.config.specs.checks import ProbeSpec, TestSpec, Waiver
from esb.config.specs.components import ComponentSpec, ConnectionSpec, Place, SourceSpec
from esb.config.specs.routes import ClassRetention, Defaults, RouteSpec, RowSpec, TargetOrder, TemplateSpec, TopicSpec
from esb.config.specs.targets import TargetSpec
from esb.config.tables.database_lookup import DatabaseLookup
from esb.config.tables.decision import Decision
from esb.config.tables.lookup import Lookup
from esb.errors import ConfigError, Problem
from esb.message.part_names import NO_NAMES, Names
from esb.message.source_names import source_name

_BOUND_FIELDS = (
    "names", "unbound", "routes", "targets", "defaults", "alerts", "probes", "lending_targets", "routes_without_cookie",
    "routes_without_body", "stopped_routes", "absent_targets", "class_limits", "named_columns", "target_orders",
    "protected_paths",
)  # fmt: skip


class Config(Struct, frozen=True, kw_only=True, dict=True):
    """The whole configuration."""

    file: Path
    hash: str
    """The SHA-256 (hex) of every file that shapes the configuration."""
    shared_hash: str = ""
    """Like `hash`, but of parsed values, and without the addresses and the data folder of this node."""
    contracts_hash: str = ""
    """The hash of the files in `contracts`."""
    snapshot_folder: Path | None = None
    """The folder of a saved copy; contracts are then read from there."""
    errors: tuple[Problem, ...] = ()
    """What this release refuses in a saved copy. With errors it is only read, and neither runs nor plans a message."""
    warnings: tuple[Problem, ...] = ()
    """The warnings and blocking findings of the loader, also those that a waiver covers."""
    bus: BusSettings
    defaults: Defaults
    secrets: Mapping[str, str] = {}
    auth: Mapping[str, AuthSpec] = {}
    users: Mapping[str, UserSpec] = {}
    groups: Mapping[str, GroupSpec] = {}
    listeners: Mapping[str, Listener] = {}
    retry: Mapping[str, RetryPolicy] = {}
    namespaces: Mapping[str, str] = {}
    var: Mapping[str, Any] = {}
    connections: Mapping[str, ConnectionSpec] = {}
    targets: Mapping[str, TargetSpec] = {}
    maps: Mapping[str, MapSpec] = {}
    lookups: Mapping[str, Lookup | DatabaseLookup] = {}
    decisions: Mapping[str, Decision] = {}
    topics: Mapping[str, TopicSpec] = {}
    routes: Mapping[str, RouteSpec] = {}
    alerts: Mapping[str, Alert] = {}
    channels: Mapping[str, Channel] = {}
    tests: tuple[TestSpec, ...] = ()
    probes: tuple[ProbeSpec, ...] = ()
    waivers: tuple[Waiver, ...] = ()
    templates: Mapping[str, TemplateSpec] = {}
    row_templates: Mapping[str, TemplateSpec] = {}
    rows: Mapping[str, RowSpec] = {}
    """The rows of lookups that fill a template, by the written name of their sections."""
    lending_targets: frozenset[str] = frozenset()
    """The targets that others name in `like`."""
    routes_without_cookie: frozenset[str] = frozenset()
    """The routes for which nothing reads the header `Cookie`."""
    routes_without_body: frozenset[str] = frozenset()
    """The routes that only messages without a body enter."""
    target_orders: Mapping[str, TargetOrder] = {}
    """By route: the order of its targets, where that covers messages which have not reached them yet."""
    stopped_routes: Mapping[str, str] = {}
    """The routes that this machine cannot run (a plugin was left out, a package is missing), with the reasons."""
    absent_targets: Mapping[str, str] = {}
    """The targets that this machine cannot run. They have no spec."""
    field_classes: Mapping[str, str] = {}
    """The class that a contract gives each field name."""
    protected_paths: Mapping[str, frozenset[str]] = {}
    """The paths that steps protect or decrypt, by the routes whose keys may have their readable values."""
    class_limits: Mapping[str, tuple[ClassRetention, ...]] = {}
    """The limits of `retain_by_class` that hold for each route and `topic:NAME`."""
    file_texts: Mapping[str, str] = {}
    """The text of each file."""
    holiday_files: Mapping[str, bytes] = {}
    """The files that `addWorkdays` may name."""
    stored_tables: Mapping[str, bytes] = {}
    """The contents that were read in place of files in a read-only folder."""
    raw_values: Mapping[str, Any] = {}
    """The merged values as the files have them, with the values of the environment applied."""
    environment: str = ""
    """The name of the overlay."""
    compiled_schemas: CompiledSchemas = {}
    """Grows with each schema that the linter or a bus of this configuration compiles."""
    known_fields: Mapping[Place, Sequence[KnownFields]] = {}
    """The fields that the body may have at each step."""
    named_columns: Mapping[Place, frozenset[str]] = {}
    """The `Context.named_columns` of each step with rows, by its `place_in`."""
    source_numbers: Mapping[str, tuple[int, ...]] = {}
    """The numbers of a route's sources, where they are not the places in `from`. A bus has them from its register."""
    source_map: Any = field(default=None)  # esb.config.toml.diagnostics.SourceMap
    names: Names = NO_NAMES
    """The renamed routes and targets. They have their stored names here: see `esb.config.names.binding`."""
    unbound: Config | None = None
    """The configuration before it got the stored names."""

    @property
    def written(self) -> Config:
        """The configuration with the route and target names of its files, where a renamed one otherwise has its name in
        the store.
        """
        if self.unbound is None:
            return self
        values = {key: getattr(self.unbound, key) for key in _BOUND_FIELDS}
        numbers = {self.names.shown("route", route): found for route, found in self.source_numbers.items()}
        return replace(self, source_numbers=numbers, **values)

    def require_runnable(self) -> None:
        """Raises ConfigError for a saved copy with errors, since this release would compute other results with it."""
        if self.errors:
            first = self.errors[0]
            message = f"the stored configuration {self.hash[:12]} cannot run with this version of esb: {first.message}"
            raise ConfigError(Problem(first.code, message, "use the files on disk, which esb check tests"))

    @property
    def needs_signatures_to_start(self) -> bool:
        """Whether this saved copy requires signatures for a change, and cannot run to receive them."""
        return bool(self.errors and self.bus.approve)

    def raw_section(self, kind: str, name: str | int) -> Any:
        """The raw values of `[kind.name]`, by its stored name; {} if there is none."""
        _, written = self.names.shown_place((kind, name))
        return self.raw_values.get(kind, {}).get(written, {})

    def named_sources(self, route: str) -> dict[str, SourceSpec]:
        """The sources of a route by their names, in the order of `from`."""
        sources = self.routes[route].sources
        numbers = self.source_numbers.get(route, range(len(sources)))
        return {source_name(route, number): source for number, source in zip(numbers, sources, strict=True)}

    def locate(self, place: Place, problem: Problem, offset: int | None = None) -> Problem:
        """Returns the problem with the file, line and column of a place. `offset` is a character index in the text
        there."""
        located: Problem = problem if self.source_map is None else self.source_map.locate(place, problem, offset)
        return located

    @property
    def sources(self) -> list[SourceSpec]:
        """The sources of all routes."""
        return [source for route in self.routes.values() for source in route.sources]

    @property
    def adapters(self) -> list[ComponentSpec]:
        """All targets, then all sources."""
        return [*self.targets.values(), *self.sources]

    def find_targets(self, names: Iterable[str]) -> list[TargetSpec]:
        """The targets among these names."""
        return [self.targets[name] for name in names if name in self.targets]

    @property
    def contracts_folder(self) -> Path:
        return (self.snapshot_folder or self.folder) / "contracts"

    @property
    def named_maps(self) -> Mapping[str, MapSpec]:
        """The sections `[map.NAME]`. `maps` also has the inline maps of requests."""
        return {name: spec for name, spec in self.maps.items() if not spec.is_inline}

    @cached_property
    def passes_headers(self) -> bool:
        """Whether a target has `pass_headers`, so that messages keep the capitals and the types of their headers."""
        return any(getattr(target.options, "pass_headers", None) for target in self.targets.values())

    @property
    def hidden_fields(self) -> Mapping[str, str]:
        """The names of fields whose values are hidden, each with its class. Fields that are always hidden are not
        among them."""
        return {**dict.fromkeys(self.bus.hide, "hidden"), **self.field_classes}

    @cached_property
    def folder(self) -> Path:
        """The folder of the main file. Relative paths start here."""
        return self.file.parent

    def folder_of(self, spec: ComponentSpec) -> Path:
        """The folder in which the relative paths of a component start."""
        return self.folder if spec.folder is None else self.folder / spec.folder

    @cached_property
    def data_folder(self) -> Path:
        """The folder of the store."""
        return self.folder / self.bus.data
