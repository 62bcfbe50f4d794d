"""Warns of targets, maps, lookups, decision tables, topics, retry policies and contracts that nothing uses."""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from esb.config.contracts import openapi
from esb.config.contracts.contract import SCHEMATRON_SUFFIXES
from esb.config.contracts.included_files import list_included
from esb.config.contracts.schema_expander import is_contract
from esb.config.contracts.versions import upcast_maps
from esb.config.model import Config
from esb.config.sections.inherited_keys import NOT_INHERITED
from esb.config.sections.topics import publications
from esb.config.sections.unavailable import used_maps
from esb.config.specs.components import Place, StepSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.config.ways import steps_of_config, steps_of_routes, used_targets
from esb.errors import OptionError, Problem

_HINT = "remove it, or refer to it where it is needed"


def check_unused(config: Config, diagnostics: Diagnostics) -> None:
    """Warns of each unused section. Skipped when there are errors, since a misspelt name makes the intended one look
    unused."""
    if any(problem.severity == "error" for problem in diagnostics.problems):
        return
    if config.lending_targets:
        _check_lenders(config, diagnostics)
    for place in _find_unused(config):
        if diagnostics.source_map.has(place):
            what = {"retry": "retry policy", "notify": "channel"}.get(str(place[0]), str(place[0]))
            diagnostics.warn(place, "W322", f'{what} "{place[1]}" is never used', _HINT, key=True)
    for file in _find_unused_contracts(config):
        message = f'contract "{file.stem}" is never used'
        problem = Problem("W322", message, _HINT, str(file), 1, 1, f"contracts.{file.stem}", severity="warning")
        diagnostics.problems.append(problem)


def _check_lenders(config: Config, diagnostics: Diagnostics) -> None:
    """Warns of keys that are not inherited, in a target that gets no messages and is only named in `like`."""
    for name in sorted(config.lending_targets - used_targets(config)):
        for key in sorted(config.raw_values["target"][name].keys() & NOT_INHERITED - {"about"}):
            message = f'target "{name}": {key} has no effect: it is not inherited, and nothing is sent to {name}'
            diagnostics.warn(("target", name, key), "W309", message, "write it in the targets that need it", key=True)


def _find_unused(config: Config) -> Iterator[Place]:
    routes = config.routes.values()
    targets = config.targets
    used = used_targets(config) | config.lending_targets
    yield from (target.place for name, target in targets.items() if name not in used and target.off is None)
    steps = steps_of_config(config)
    named = {name for step in steps for name in step.maps}
    named |= {name for target in targets.values() for name in target.request_maps}
    mapped = {
        place
        for name in named.union(upcast_maps(config.folder / "contracts"))
        for place in used_maps(name, config.maps, set())
    }
    yield from (spec.place for spec in config.maps.values() if spec.place not in mapped and not spec.is_inline)
    yield from _find_unused_tables(config, steps)
    yield from (("connection", name) for name, spec in config.connections.items() if not spec.uses)
    topics = {topic for _, _, topic in publications(config)}
    yield from (("topic", name) for name in config.topics if name not in topics)
    channels = {name for alert in config.alerts.values() for name in alert.spec.channels}
    yield from (("notify", name) for name in config.channels if name not in channels)
    policies = {config.defaults.retry, *(target.retry for target in targets.values())}
    policies |= {route.retry for route in routes if route.retry is not None}
    yield from (("retry", name) for name in config.retry if name not in policies)


def _find_unused_tables(config: Config, steps: Sequence[StepSpec]) -> Iterator[Place]:
    """Lookups and decision tables that neither a step nor an expression names: `lookup("plants", ...)`."""
    lookups = {step.effect.lookup for step in steps}
    lookups |= {row.lookup for row in config.rows.values()}
    decisions = {step.effect.decision for step in steps}
    texts = "\n".join(config.file_texts.values())
    for name in config.lookups:
        if name not in lookups and not re.search(rf"""lookup\(\s*["']{name}["']""", texts):
            yield ("lookup", name)
    yield from (("decision", name) for name in config.decisions if name not in decisions)


def _find_unused_contracts(config: Config) -> Iterator[Path]:
    """Yields the files of unused contracts: the configuration does not name them, no other schema includes them, and
    they are no version of a compatible one. Yields nothing if a named contract is missing, since that name may be a
    typo.
    """
    folder = config.folder / "contracts"
    files = [file for file in sorted(folder.iterdir()) if is_contract(file)] if folder.is_dir() else []
    files = [file for file in files if file.suffix not in SCHEMATRON_SUFFIXES or "@" in file.name]
    files += [file for file in sorted(folder.glob("*")) if file.name.endswith(openapi.SUFFIXES[:2])]
    unnamed = [file for file in files if not _is_named(config, file)]
    unnamed = [file for file in unnamed if not (folder / f"{file.stem.partition('@')[0]}.toml").is_file()]
    checked = {str(step.effect.contract) for step in steps_of_routes(config) if step.effect.is_check}
    checked = {name for name in checked if "#" not in name}
    if not unnamed or checked - {file.stem for file in files}:
        return
    unread = {file.resolve(): file for file in unnamed}
    for included in _list_read_files(config, folder):
        unread.pop(included.resolve(), None)
        if not unread:
            return
    yield from unread.values()


def _list_read_files(config: Config, folder: Path) -> Iterator[Path]:
    """Yields the files that contracts and other named schemas include, first those that have been read already."""
    for contract in config.compiled_schemas.values():
        yield from contract.files
    compiled = {contract.files[0] for contract in config.compiled_schemas.values()}
    for file in sorted({*folder.iterdir(), *folder.rglob("*.wsdl")} - compiled):
        if "@" in file.name or _is_named(config, file):
            with suppress(OptionError, ValueError, OSError, ImportError):  # the user of the file reports that
                yield from list_included(folder, file)


def _is_named(config: Config, file: Path) -> bool:
    return any(file.stem in text for text in config.file_texts.values())
