"""Says for each source of a changed configuration whether it reads again, or continues at the position of another."""

from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.config.model import Config
from esb.config.sections.topics import local_subscriptions
from esb.config.specs.components import SourceSpec
from esb.engine.register.matching import Match, Register, RegisteredSource, RouteSources, find_matches
from esb.engine.register.saved_positions import SavedPositions
from esb.engine.register.source_inputs import (
    ConfiguredSource,
    FolderChange,
    Inputs,
    KnownSource,
    has_same_table,
    leaves_files,
    needs_position,
)
from esb.engine.register.source_marks import match_config, number_both, with_numbers
from esb.message.source_names import source_name
from esb.plugin.registry import Registry

Outcome = Literal[
    "continues",  # at its own position, or it needs none
    "begins",  # without a position, and no source before it has read its input
    "foreign position",  # it continues at the position that it has saved for another input
    "void position",  # its component refuses the saved position
    "other folder",  # it leaves its files, and takes those of another folder for new
    "unknown folder",  # it may do so, because its server cannot be asked
    "drops position",  # it takes all that it has left in place
    "takes over",  # it gets the input of another source, but not that position
    "may have moved",  # it begins, and differs only in its address from a source that its route loses
    "late was",  # it returns to an older position
]
_READS_AGAIN: Final[tuple[Outcome, ...]] = (
    "other folder",
    "unknown folder",
    "drops position",
    "takes over",
    "may have moved",
    "late was",
)
_OF_FOLDERS: Final[Mapping[FolderChange, Outcome]] = {
    "none": "continues",
    "server": "foreign position",
    "folder": "other folder",
    "unknown": "unknown folder",
}


class Forecast(Struct, frozen=True):
    """What a change of the configuration means for one source: whether it continues, begins or reads again. `other` is
    the source that has read its input so far.
    """

    source: ConfiguredSource
    outcome: Outcome
    other: KnownSource | None = None
    was_paused: bool = False
    """An earlier change has paused its route, so it has not read what the configuration before this change says."""

    @property
    def reads_again(self) -> bool:
        return self.outcome in _READS_AGAIN


def forecast_sources(
    register: Register, before: Config | None, after: Config, registry: Registry, *, trusts_stores: bool = False
) -> list[Forecast]:
    """Predicts for each source of `after` whether it continues or reads its input again, in the order of the file. It
    blocks.

    Both configurations are bound, and `before` is None if it is unknown. `register` has the names of `after`, and the
    sources of either side. `SavedPositions` explains `trusts_stores`.
    """
    saved = SavedPositions(after, trusts_stores=trusts_stores)
    change = _Change(register, before, after, saved, Inputs(after, registry))
    return [forecast for route in after.routes for forecast in change.forecast_route(route)]


def _list_sources(config: Config, route: str) -> list[ConfiguredSource]:
    named = config.named_sources(route).items()
    return [ConfiguredSource(route, name, spec.marks, spec) for name, spec in named]


class _Change:
    """Compares the sources before and after a change of the configuration, and makes the forecast for each."""

    def __init__(
        self, register: Register, before: Config | None, after: Config, saved: SavedPositions, inputs: Inputs
    ) -> None:
        self._inputs = inputs
        self._register = register
        self._saved = saved
        self._before = before
        self._after = with_numbers(after, match_config(register, after))
        self._old: dict[str, ConfiguredSource] = {}
        if before is not None:
            before, self._after, _ = number_both(register, before, after)
            self._register = match_config(register, before)
            self._old = {item.name: item for route in before.routes for item in _list_sources(before, route)}
        self._new = {item.name: item for route in after.routes for item in _list_sources(self._after, route)}

    def forecast_route(self, route: str) -> Iterator[Forecast]:
        """Predicts for each source of a route whether it continues or reads its input again after the change.

        A route that this machine cannot run may lack some sources, so it gets forecasts only if it is new.
        """
        is_stopped = route in self._after.stopped_routes
        if is_stopped and self._has_run(route):
            return
        sources = _list_sources(self._after, route)
        known = self._register.sources.get(route, RouteSources())
        matches = find_matches(known, [source.marks for source in sources])
        for place, source in enumerate(sources):
            forecast = self._forecast(source, None if is_stopped else matches.get(place))
            was_paused = forecast.reads_again and self._has_run(route) and self._saved.is_paused(route)
            yield replace(forecast, was_paused=was_paused)

    def _has_run(self, route: str) -> bool:
        return self._before is not None and route in self._before.routes

    def _forecast(self, source: ConfiguredSource, match: Match | None) -> Forecast:
        old = self._old.get(source.name)
        if match is None or old is None:
            return self._forecast_joining(source, match)
        if match.rule in ("settings", "options"):
            return Forecast(source, "continues")
        if old.spec.rereads and source.spec.rereads is False:
            return self._forecast_without_position(source, old)
        if match.rule == "address" and self._inputs.is_same(old, source, match.rule):
            return self._ask_component(source, "continues")
        return self._forecast_redirected(source, old)

    def _forecast_without_position(self, source: ConfiguredSource, old: ConfiguredSource) -> Forecast:
        """Predicts whether a source reads its old input again when it begins to remove or mark what it reads.

        So far it has left its input in place, and has relied on its read position.
        """
        if not self._saved.may_have_read(old, old.spec):
            return Forecast(source, "continues")
        if leaves_files(old.spec):
            is_same = self._inputs.compare_folders(old, source) in ("none", "unknown")
        else:
            is_same = has_same_table(old.spec, source.spec)
        return Forecast(source, "drops position" if is_same else "continues")

    def _forecast_joining(self, source: ConfiguredSource, match: Match | None) -> Forecast:
        """Predicts whether a source that is new or has returned continues at an earlier position, or reads its input
        from the beginning.
        """
        saved = self._saved
        others = list(self._list_predecessors(source))
        for other in others:
            if self._is_displaced(other, source) and self._has_read(other, source, only_here=True):
                return Forecast(source, "late was", other)
        others = [other for other in others if not self._is_displaced(other, source)]
        twins = list(self._list_lost_twins(source))
        # A paused route may have saved its first position, but has read nothing.
        if (others or twins) and (not saved.has_position(source, source.spec) or saved.is_paused(source.route)):
            for other in others:
                if self._has_read(other, source):
                    return Forecast(source, "takes over", other)
            for twin in twins:
                if self._has_read(twin, source):
                    return Forecast(source, "may have moved", twin)
        if match is None:
            return Forecast(source, "begins")
        if match.rule in ("settings", "options"):
            return Forecast(source, "continues")
        return self._ask_component(source, "foreign position" if match.rule == "place" else "continues")

    def _forecast_redirected(self, source: ConfiguredSource, old: ConfiguredSource) -> Forecast:
        """Predicts what becomes of the read position of a source that keeps its name, but may get another input."""
        for other in self._list_predecessors(source):
            is_taken_over = other.name in self._old and not self._inputs.is_same(other, old)
            if is_taken_over and self._has_read(other, source):
                return Forecast(source, "takes over", other)
        if leaves_files(old.spec) and leaves_files(source.spec):
            has_read = self._saved.may_have_read(old, old.spec)
            return Forecast(source, _OF_FOLDERS[self._inputs.compare_folders(old, source)] if has_read else "continues")
        if old.marks.kind != source.marks.kind:
            return self._forecast_joining(source, None)
        return self._ask_component(source, "foreign position")

    def _ask_component(self, source: ConfiguredSource, outcome: Outcome) -> Forecast:
        """Predicts whether a reconfigured source can use its saved read position, by asking its adapter.

        The forecast has the given `outcome`, except that it is "void position" if the adapter refuses the checkpoint,
        and "continues" if there is no position.
        """
        spec = source.spec
        if not needs_position(spec):
            return Forecast(source, "continues")
        describe = spec.component.position
        checkpoint = None if describe is None else self._saved.read_checkpoint(source)
        if describe is None or checkpoint is None:
            has_read = outcome != "continues" and self._saved.may_have_read(source, spec)
            return Forecast(source, outcome if has_read else "continues")
        try:
            position = describe(spec.options, checkpoint, self._saved.read_checkpoint(source, "reset"))
            is_at_start = position == describe(spec.options, None, None)
        except ValueError:
            return Forecast(source, "void position")
        except Exception:  # a fault of a plugin must not stop a change or a start
            return Forecast(source, outcome)
        return Forecast(source, "continues" if is_at_start else outcome)

    def _list_predecessors(self, source: ConfiguredSource) -> Iterator[KnownSource]:
        """Yields the earlier sources that this one replaces. They have read the same input, and either stop reading it
        or have given their route's name to the route of this one.

        A source that continues under its own name has no successor: a second reader beside it is a new one.
        """
        is_subscription = "subscription" in source.spec.traits
        if not (_replays_topic(source.spec) if is_subscription else needs_position(source.spec)):
            return
        for other in self._readers:
            if other.name == source.name or other.marks.kind != source.marks.kind:
                continue
            if is_subscription:  # only the store knows the topic of a removed subscription
                is_predecessor = self._has_passed_name(other, source) or not self._is_subscribed(other.route)
            else:
                makes_way = self._has_passed_name(other, source) or self._gives_up_input(other)
                is_predecessor = makes_way and self._inputs.is_same(other, source)
            if is_predecessor:
                yield other

    def _list_lost_twins(self, source: ConfiguredSource) -> Iterator[KnownSource]:
        """Yields the same route's sources that this change removes, and that differ from this one only in address."""
        if needs_position(source.spec) and "subscription" not in source.spec.traits:
            lost = [old for old in self._old.values() if old.route == source.route and old.name not in self._new]
            yield from (old for old in lost if old.marks.other_options == source.marks.other_options)

    @cached_property
    def _readers(self) -> list[KnownSource]:
        """All sources that have run before the change."""
        readers: list[KnownSource] = []
        for route, sources in self._register.sources.items():
            if route not in self._after.stopped_routes:
                readers += [self._reader_of(route, entry) for entry in (*sources.present, *sources.left_behind)]
        return readers

    def _reader_of(self, route: str, entry: RegisteredSource) -> KnownSource:
        name = source_name(route, entry.number)
        return self._old.get(name) or KnownSource(route, name, entry.marks)

    def _gives_up_input(self, other: KnownSource) -> bool:
        later = self._new.get(other.name)
        if later is None:
            return True
        return later.marks != other.marks and not self._inputs.is_same(other, later)

    def _has_passed_name(self, other: KnownSource, source: ConfiguredSource) -> bool:
        """Whether the route of `other` was renamed with `was`, and the route of `source` now uses its former name."""
        naming = self._register.routes.get(other.route)
        if naming is None or not naming.former or other.route == source.route:
            return False
        return self._after.names.shown("route", source.route) in naming.former

    def _is_subscribed(self, name: str) -> bool:
        return any(spec.name == name for _, spec in local_subscriptions(self._after))

    def _is_displaced(self, other: KnownSource, source: ConfiguredSource) -> bool:
        naming = self._register.routes.get(other.route)
        return naming is not None and naming.displaced_by == source.route and not self._has_run(source.route)

    def _has_read(self, other: KnownSource, source: ConfiguredSource, *, only_here: bool = False) -> bool:
        """Whether `other` has read the input of `source`. A removed route that had started paused has read nothing."""
        if other.route not in self._after.routes and self._saved.is_paused(other.route):
            return False
        ask = self._saved.has_position if only_here else self._saved.may_have_read
        return ask(other, source.spec)


def _replays_topic(spec: SourceSpec) -> bool:
    """Whether a subscription begins with the stored events when its route gets another stored name."""
    return spec.is_named_after_route and spec.options.start != "new"
