"""Runs written maps on the samples with the bus's planner, and finds the fields that do not get the wanted value."""

import asyncio
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from msgspec import Struct

from esb.clock import SystemClock
from esb.config.file_paths import FORMAT_VERSION, optional_environment
from esb.config.loader import load
from esb.config.locations import write_files
from esb.config.marks import MapMark
from esb.config.model import Config
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER
from esb.config.specs.bus import BusSettings
from esb.config.specs.routes import Defaults
from esb.config.toml.writer import format_value
from esb.dry_run.explain import example_message
from esb.dry_run.replan import ReplanResult, open_replanner
from esb.engine.routing.component_services import BusServices
from esb.errors import ConfigError, MessageError
from esb.features.new_map.map_text import MapLine
from esb.features.new_map.project_tables import CodeTable
from esb.features.new_map.samples import MakeCodec, SampleDocument, Side, UnusableSample, read_tree
from esb.features.new_map.scopes import Keys, as_items, child_of, keys_of
from esb.features.new_map.values import has_value, show
from esb.message.bodies.comparison import DocumentFormat, compare_documents
from esb.message.temporary_files import temporary_folder
from esb.plugin.registry import Registry
from esb.plugin.watchdog import Watchdog

_TIME_LIMIT_S: Final = 600.0


class TrialOutcome(Struct, frozen=True):
    """The result of running suggested maps on the samples.

    `results` has the body for each sample, and is empty if one fails. `faults` says for each path why its rule is
    wrong.
    """

    results: Sequence[bytes]
    faults: dict[Keys, str]


def open_codecs(registry: Registry, time_zone: str) -> MakeCodec:
    """The codecs of a bus without a configuration."""
    bus = BusSettings(time_zone=time_zone)
    config = Config(file=Path("routes.toml").absolute(), hash="", bus=bus, defaults=Defaults())
    return BusServices(config, registry, SystemClock()).codec


class MapTrial(Struct, frozen=True):
    """Tries maps on the samples `sources`, whose results must be the trees of `wanted`. The maps may use `tables`,
    and the steps the files of `contracts`."""

    sources: Sequence[SampleDocument]
    wanted: Side
    registry: Registry
    time_zone: str
    tables: Sequence[CodeTable]
    contracts: Mapping[str, bytes]

    def run(self, lines: Sequence[MapLine], steps: str) -> TrialOutcome:
        """Runs the maps `lines` with the `steps` on all samples, and compares the results with the wanted ones.

        Raises UnusableSample for a failure that is not caused by one rule.
        """
        try:
            plans = self._plan_all(lines, steps)
        except ConfigError as error:
            paths = {number: line.path for number, line in enumerate(lines, 2) if line.path is not None}
            found = {paths[one.line]: one.message for one in error.problems if one.line in paths}
            if not found:
                raise UnusableSample(f"no valid map is known for these samples: {error.problems[0].message}") from error
            return TrialOutcome((), {path: f"its rule is not valid: {reason}" for path, reason in found.items()})
        if failed := next((plan for plan in plans if not plan.deliveries), None):
            return TrialOutcome((), {self._find_failed_field(lines, steps, failed): f"its rule fails: {failed.reason}"})
        results = [plan.content(plan.deliveries[0]) for plan in plans]
        return TrialOutcome(results, dict(self._compare(results)))

    def _find_failed_field(self, lines: Sequence[MapLine], steps: str, failed: ReplanResult) -> Keys:
        """Returns the path of the field whose rule made a sample fail.

        If the error names no field, a binary search finds the first field with which the maps fail in that way.
        """
        places = {error.place for error in failed.decision.errors}
        paths = list(dict.fromkeys(line.path for line in lines if line.path is not None and line.place))
        for line in lines:
            if line.path is not None and line.place in places:
                return line.path

        def fails(count: int) -> bool:
            later = set(paths[count:])
            shorter = [line for line in lines if not line.place or line.path not in later]
            return any(plan.reason == failed.reason for plan in self._plan_all(shorter, steps))

        with suppress(ConfigError):
            if count := bisect_left(range(len(paths)), True, key=fails):
                return paths[count - 1]
        raise UnusableSample(f"no map is known that takes {self.sources[0].name}: {failed.reason}")

    def _plan_all(self, lines: Sequence[MapLine], steps: str) -> list[ReplanResult]:
        text = "".join(f"{line.text}\n" for line in [MapLine(f"esb = {FORMAT_VERSION}"), *lines]) + (
            f'[bus]\ntime_zone = {format_value(self.time_zone)}\n[defaults]\nowner = "trial"\n'
            f'[target.trial]\nmemory = "out"\n[route.trial]\nfrom = {{ memory = "in" }}\nto = ["trial"]\ndo = {steps}\n'
        )
        return asyncio.run(self._plan(text + "".join(table.section for table in self.tables)))

    async def _plan(self, text: str) -> list[ReplanResult]:
        clock = SystemClock()
        files = {f"{LOOKUPS_FOLDER}/{table.file.name}": table.file.data for table in self.tables}
        with TemporaryDirectory(dir=temporary_folder()) as folder:
            write_files(Path(folder), self.contracts)
            file = Path(folder, "routes.toml")
            with optional_environment(file):
                config = load(file, self.registry, text_overrides={"routes.toml": text}, new_lookups=files)
            async with open_replanner(config, self.registry, clock, Watchdog(_TIME_LIMIT_S)) as replanner:
                return [replanner.plan(example_message("trial", one.content, {}, clock.now())) for one in self.sources]

    def _compare(self, results: Sequence[bytes]) -> Iterator[tuple[Keys, str]]:
        wanted = self.wanted
        make_codec = open_codecs(self.registry, self.time_zone)
        for result, tree in zip(results, wanted.trees, strict=True):
            sample = SampleDocument(result, wanted.format, "the result")
            yield from _list_differences(
                read_tree(sample, wanted.options, make_codec, is_wanted=True), tree, (), wanted
            )


def mark_order(samples: Sequence[SampleDocument], results: Sequence[bytes], side: Side, make_codec: MakeCodec) -> str:
    """Returns GUESS comments for the XML elements and CSV columns that the results have in another order than the
    wanted samples.
    """
    format = DocumentFormat(
        side.format, make_codec(side.format, side.options).decode, side.options.get("encoding", "utf-8")
    )
    if side.format not in ("xml", "csv"):
        return ""
    marks = {}
    for sample, result in zip(samples, results, strict=True):
        with suppress(MessageError):  # the test of the pair reports it
            for item in compare_documents(sample.content, result, format):
                if item.comes_late is not None:
                    path = ".".join(key for key in (*item.path[:-1], item.comes_late) if isinstance(key, str))
                    marks[path] = MapMark("GUESS", path, f"another order is wanted: {item.wanted}")
    return "".join(f"{mark.comment}\n" for mark in marks.values())


def _list_differences(got: Any, wanted: Any, path: Keys, side: Side) -> Iterator[tuple[Keys, str]]:
    """The paths of single values and lists that differ. An empty list is the same as none."""
    if got == wanted and not isinstance(got, int):
        return
    if isinstance(got, list) or isinstance(wanted, list):
        gots = as_items(got)
        wanteds = as_items(wanted)
        if len(gots) != len(wanteds):
            yield path, f"its rule gives {len(gots)} items, not {len(wanteds)}"
        else:
            for one, other in zip(gots, wanteds, strict=True):
                yield from _list_differences(one, other, path, side)
    elif isinstance(got, dict) or isinstance(wanted, dict):
        for key in dict.fromkeys([*keys_of([wanted, got]), *([side.text_key] if side.text_key else [])]):
            one = child_of(got, key, side)
            other = child_of(wanted, key, side)
            if key != side.text_key or has_value(one) or has_value(other):
                yield from _list_differences(one, other, (*path, key), side)
    elif has_value(got) or has_value(wanted) or side.format in ("json", "xml"):
        is_same = got == wanted and isinstance(got, bool) == isinstance(wanted, bool)
        if not is_same:
            yield path, f"its rule gives {show(got)}, not {show(wanted)}"
