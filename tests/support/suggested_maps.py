"""Suggests maps for samples, and runs them on other documents."""

import asyncio
from functools import cache
from pathlib import Path

from esb.clock import SystemClock
from esb.config.loader import load
from esb.dry_run.explain import example_message
from esb.dry_run.replan import open_replanner
from esb.features.new_map.samples import SampleDocument
from esb.features.new_map.suggestion import Suggestion, suggest_maps
from esb.features.new_map.trial import open_codecs
from esb.plugin.registry import load_plugins
from esb.plugin.watchdog import Watchdog

ZONE = "Europe/Berlin"
registry = cache(load_plugins)


def codec(form: str, **options):
    return open_codecs(registry(), ZONE)(form, options)


def as_sample(document: tuple[str, str | bytes]) -> SampleDocument:
    """A format and a text. A workbook is given as the JSON of its rows."""
    form, text = document
    content = text.encode() if isinstance(text, str) else text
    if form == "xlsx":
        rows = codec("json").decode(content).tree
        content = codec(form, types={name: "date" for name in ("due", "born") if name in rows[0]}).encode(rows)
    return SampleDocument(content, form, f"a.{form}")


def suggest(*pairs) -> Suggestion:
    return suggest_maps("m", [(as_sample(one), as_sample(other)) for one, other in pairs], registry(), time_zone=ZONE)


def apply(suggestion: Suggestion, document) -> bytes:
    """The result of the suggested steps for a document."""
    text = (
        f'esb = 2\n[bus]\ntime_zone = "{ZONE}"\n[defaults]\nowner = "a"\n[target.t]\nmemory = "t"\n'
        f'[route.r]\nfrom = {{ memory = "r" }}\nto = ["t"]\ndo = {suggestion.steps_text}\n{suggestion.maps}'
    )
    config = load(Path("/nowhere/routes.toml"), registry(), text_overrides={"routes.toml": text})

    async def plan():
        async with open_replanner(config, registry(), SystemClock(), Watchdog(60)) as replanner:
            return replanner.plan(example_message("r", as_sample(document).content, {}, 0.0))

    result = asyncio.run(plan())
    assert result.deliveries, f"{result.reason}\n{suggestion.maps}"
    return result.content(result.deliveries[0])


def list_values(form: str, content: bytes) -> dict[tuple, object]:
    """Each single value of a document by its place. A single element counts as a list of one."""
    options = {"delimiter": max(",;\t", key=content.decode().partition("\n")[0].count)} if form == "csv" else {}
    tree = codec(form, **options).decode(content).tree
    found = {}

    def add(node, place):
        if isinstance(node, dict):
            for key, child in node.items():
                for at, item in enumerate(child if isinstance(child, list) else [child]):
                    if form != "hl7" or key not in ("at", "spelling"):
                        add(item, (*place, key, at))
        elif isinstance(node, list):
            for at, item in enumerate(node):
                add(item, (*place, at))
        else:
            found[place] = (isinstance(node, bool), node)

    add(tree["rows"] if form in ("csv", "xlsx") else tree, ())
    return found


def list_wrong_paths(suggestion: Suggestion, pair) -> set[str]:
    """The paths at which the result for a pair differs from its wanted document."""
    form = pair[1][0]
    got, wanted = list_values(form, apply(suggestion, pair[0])), list_values(form, as_sample(pair[1]).content)
    places = (place for place in {*got, *wanted} if got.get(place) != wanted.get(place))
    return {".".join(key for key in place if isinstance(key, str) and key != "#text") for place in places}


def marks_of(suggestion: Suggestion) -> dict[str, str]:
    return {mark.path.replace("[]", "") or "[]": mark.kind for mark in suggestion.marks}
