"""Writes texts for the editor: the first one of a new route, and the maps that the samples suggest."""

import asyncio
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from esb.admin.request_parsing import BadRequest
from esb.config.locations import read_time_zone
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER
from esb.config.toml import syntax
from esb.config.toml.positions import Positions
from esb.config.toml.writer import format_value
from esb.errors import ConfigError
from esb.features.new_map.project_tables import ProjectTables, read_tables
from esb.features.new_map.samples import (
    SampleDocument,
    UnusableSample,
    detect_format,
    make_read_step,
    make_write_step,
    read_side,
)
from esb.features.new_map.schema_route import Given, suggest_route
from esb.features.new_map.schemas import MissingFile, OpenChoice, TargetSchema
from esb.features.new_map.suggestion import Suggestion
from esb.features.new_map.trial import open_codecs
from esb.features.workbench.excerpt import TomlSection, choose_route, follow_names, list_routes, split_sections
from esb.features.workbench.requests import Offer, Suggested
from esb.features.workbench.trial.given_schemas import find_shape, open_given_schema, store_schema, with_accepts
from esb.features.workbench.trial.job import Document, Job
from esb.features.workbench.trial.loading import load_query_results
from esb.features.workbench.trial.suggested_steps import with_suggested_steps
from esb.plugin.registry import Registry

_STARTER: Final = """\
[map.{map}]

[route.{route}]
{owner}from = {{ file = "in/{route}", done = "in/{route}/done" }}
do = {steps}
to = ["{target}"]

[target.{target}]
file = "out/{route}"
name = "{{message.id}}.{ending}"
"""
_MAP_USE: Final = re.compile(r"""\bmap\s*=\s*["']([\w-]+)["']""")


def _to_sample(document: Document) -> SampleDocument:
    return SampleDocument(document.content, detect_format(document.name, document.content), document.name)


def _list_sections(job: Job) -> list[TomlSection]:
    return [section for text in job.texts.values() for section in split_sections(text)]


def is_new(job: Job) -> bool:
    """Whether the route is still to be created: neither the editor nor a configuration file has a text for it."""
    return not job.work.text.strip() and job.work.route not in list_routes(job.texts)


def write_starter(job: Job, registry: Registry, ending: str = "") -> str:
    """Returns the first text of a new route: from folder to folder, with an empty map and the sample's formats."""
    route = job.work.route
    sections = _list_sections(job)
    read: dict[str, Any] = {"read": "json"}
    write: dict[str, Any] = {"write": "json"}
    for sample in job.work.samples[:1]:
        codecs = open_codecs(registry, "UTC")
        source = _to_sample(sample)
        read = {"read": source.format}
        with suppress(UnusableSample):  # the trial shows the reason
            read = make_read_step(read_side([source], codecs, is_wanted=False))
        for wanted in map(_to_sample, list(sample.wanted.values())[:1]):
            write = {"write": wanted.format}
            with suppress(UnusableSample):
                side = read_side([wanted], codecs, is_wanted=True)
                write = make_write_step(side, wanted, needs_columns=False, may_be_null=False)
    keys = {section.key for section in sections}
    name = _free_name("map", route, keys)
    target = _free_name("target", f"{route[:40]}-out", keys)
    has_owner = any(section.kind == "defaults" and "owner" in section.text for section in sections)
    return _STARTER.format(
        route=route,
        map=name,
        target=target,
        steps=format_value([read, {"map": name}, write]),
        ending=ending or write["write"],
        owner="" if has_owner else 'owner = "you@example.org"\n',
    )


def _free_name(kind: str, wish: str, keys: set[str]) -> str:
    names = (wish, *(f"{wish[:44]}-{number}" for number in range(2, len(keys) + 3)))
    return next(name for name in names if f"{kind}.{name}" not in keys)


async def suggest_text(job: Job, registry: Registry) -> Suggested:
    """Returns the editor's text with maps suggested from the samples, and from the result's schema if one is given.

    It may return a question instead. A schema of the input only sets the `shape` of the read step. Raises BadRequest.
    """
    try:
        schema = open_given_schema(job)
        if schema and job.work.is_input:
            return _set_shape(job, registry, schema)
        return {"text": "", "offers": {}} if job.work.schemas and not schema else await _suggest(job, registry, schema)
    except OpenChoice as choice:
        question = f"Which {choice.noun} describes the {'input' if job.work.is_input else 'result'}?"
        return {"text": "", "offers": {}, "question": question, "choices": choice.parts, "is_file": choice.is_file}
    except MissingFile as error:
        return {"text": "", "offers": {}, "question": f"{error}.", "lacks_files": True}
    except UnusableSample as error:
        raise BadRequest(str(error)) from error


def _set_shape(job: Job, registry: Registry, schema: TargetSchema) -> Suggested:
    """Returns the editor's text with this schema as the `shape` of the route's read step. Raises BadRequest."""
    text = write_starter(job, registry) if is_new(job) else job.work.text
    route = choose_route(job.work.route, text)
    for at, step in enumerate(_read_steps(split_sections(text), route, ())):
        if "read" not in step:
            continue
        positions = Positions(text)
        place = ("route", route, "do", at)
        if positions.is_inline(place):
            read = {"read": schema.format, **schema.options} if is_new(job) and not job.work.samples else step
            start, end = positions.span(place)
            store_schema(job, schema)
            text = text[:start] + format_value({**read, "shape": schema.contract}) + text[end:]
            return {"text": text, "offers": {}, "contract": schema.contract}
    raise BadRequest("the schema of the input needs a read step in the list do of the route")


async def _suggest(job: Job, registry: Registry, schema: TargetSchema | None) -> Suggested:
    """Derives maps from the samples, and returns the editor's text with them in place of the maps in the route's steps.

    A map that is also used elsewhere stays. Raises BadRequest and UnusableSample.
    """
    pairs = [(_to_sample(item), _to_sample(wanted)) for item in job.work.samples for wanted in item.wanted.values()]
    if not pairs and not schema:
        raise BadRequest("a suggestion needs a sample and its wanted result")
    text = write_starter(job, registry, schema.format if schema else "") if is_new(job) else job.work.text
    route = choose_route(job.work.route, text)
    sections = split_sections(text)
    steps = _read_steps(sections, route, [target for item in job.work.samples for target in item.wanted])
    names = [str(step["map"]) for step in steps if "map" in step]
    old = follow_names((item for item in sections if item.kind in ("map", "lookup")), names)
    others = [item for item in _list_sections(job) if item.key not in job.work.sections]
    removed = {item.key for item in old if item.kind == "map" or item.key not in job.work.sections}
    users = (item for item in (*others, *sections) if item.key not in (*removed, f"route.{route}"))
    shared = follow_names(old, (name for item in users for name in _MAP_USE.findall(item.text)))
    remaining = [item for item in sections if item.key not in removed or item in shared]
    taken = {item.name for item in (*others, *remaining) if item.kind in ("map", "lookup")}
    taken |= {path.stem for path in Path(job.main_file).parent.glob(f"{LOOKUPS_FOLDER}/*")}
    source = Given([one for one, _ in pairs] or list(map(_to_sample, job.work.samples[:1])), find_shape(job, steps))
    target = Given([one for _, one in pairs], schema)
    targets = {item.name for item in sections if item.kind == "target"}
    if schema and len(targets) != 1:
        raise BadRequest('a schema needs a route with one target in this text. Set "accepts" in the target yourself')
    suggestion = await asyncio.to_thread(
        suggest_route,
        names[0] if names else route,
        source,
        target,
        registry,
        time_zone=_find_zone(job),
        taken=taken,
        project=_read_project_tables(job, registry, (*others, *remaining)),
    )
    rest = "".join(
        with_accepts(item.text, item.name, schema) if schema and item.kind == "target" else item.text
        for item in remaining
    )
    used_elsewhere = {name for item in others if item.kind in ("route", "target", "template") for name in item.names}
    try:
        rest = with_suggested_steps(rest, route, suggestion.steps, targets - used_elsewhere)
    except ConfigError:
        raise BadRequest("the text has an error outside its maps. Correct it first") from None
    if schema:
        store_schema(job, schema)
    text = f"{suggestion.maps}\n{rest.lstrip()}"
    return {"text": text, "offers": _describe_offers(suggestion), "contract": schema.contract if schema else ""}


def _describe_offers(suggestion: Suggestion) -> dict[str, Offer]:
    return {
        offer.name: {
            "file": offer.file,
            "section": offer.section,
            "keys": [{"source": key.source, "rule": key.rule, "csv": key.csv} for key in offer.keys],
        }
        for offer in suggestion.lookups
    }


def _read_project_tables(job: Job, registry: Registry, sections: Sequence[TomlSection]) -> ProjectTables:
    """The tables on disk, in the editor and from databases, with the lookups that these sections declare."""
    lookups: dict[str, Any] = {}
    for name in dict.fromkeys(item.name for item in sections if item.kind == "lookup"):
        text = "\n".join(item.text for item in sections if (item.kind, item.name) == ("lookup", name))
        try:
            lookups |= syntax.parse(text, "")["lookup"]
        except ConfigError:  # the trial shows the error, and the name stays taken
            lookups[name] = None
    has_query = any(isinstance(options, Mapping) and "sql" in options for options in lookups.values())
    results = load_query_results(job, registry) if has_query else {}
    return read_tables(job.companions or Path(job.main_file).parent, lookups, {**results, **job.work.tables})


def _find_zone(job: Job) -> str:
    """Returns the configuration's time zone, even if its main file is not written yet."""
    file = Path(job.main_file)
    if file.is_file() and file.stat().st_size:
        return read_time_zone(file) or "UTC"
    return str(syntax.parse(job.texts[file.name], file.name).get("bus", {}).get("time_zone", "UTC"))


def _read_steps(sections: Sequence[TomlSection], route: str, targets: Sequence[str]) -> list[Mapping[str, Any]]:
    """Parses the route's steps (`do`) from the editor's text.

    Raises BadRequest if no suggested map could be put there.
    """
    try:
        values = syntax.parse("".join(item.text for item in sections if item.kind in ("route", "target")), "")
    except ConfigError:
        raise BadRequest("the route or a target has an error. Correct it first") from None
    own = values.get("route", {}).get(route)
    if not isinstance(own, Mapping) or "use" in own:
        raise BadRequest(f"a suggestion needs [route.{route}] with its own steps in this text")
    for target in (name for name in targets if "'map': " in repr(values.get("target", {}).get(name))):
        raise BadRequest(f"the target {target} has a map of its own, and a suggestion replaces the maps of the route")
    steps = own.get("do", [])
    return [step for step in steps if isinstance(step, Mapping)] if isinstance(steps, list) else []
