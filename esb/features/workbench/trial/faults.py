"""The errors of a sample, each at its line and with the items that have caused it. Pure."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from esb.config.map_fields import Each
from esb.config.marks import read_marks
from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.specs.components import Place
from esb.config.toml.positions import Positions
from esb.errors import Problem
from esb.features.workbench.requests import Fault, FaultCase, MissedRow
from esb.features.workbench.trial.choices import Choices
from esb.features.workbench.trial.loading import LoadedWork
from esb.features.workbench.trial.remedies import RemedyFinder, settle_guess
from esb.features.workbench.trial.sample_tree import shorten
from esb.features.workbench.trial.services import FieldError
from esb.groups import first_of_each, group_by
from esb.message.xml.element_text import TEXT_KEY

MAX_CASES: Final = 20
"""The items that are listed for one field."""
_MAX_CONTENT_CHARS: Final = 160
_ONLY_LOOKUP: Final = re.compile(r"\s*lookup\([^()]*\)\s*")


def describe_marks(text: str) -> Iterator[Fault]:
    """Yields a warning for each GUESS and GAP comment in the editor's text, with the remedies of a guess."""
    positions = Positions(text, broken=True)
    for mark in read_marks(text):
        yield {
            "severity": "warning",
            "code": mark.kind,
            "table": "",
            "line": mark.line,
            "place": mark.path,
            "count": 1,
            "cases": [{"problem": mark.reason, "item": "", "content": ""}],
            "remedies": settle_guess(text, positions, mark) if mark.kind == "GUESS" else [],
        }


def locate_entries(config: Config) -> dict[str, Place]:
    """The place of each entry of a map, by the name that errors give it."""
    return {
        f"map.{spec.name}.{entry.label}": entry.value.items.place
        if isinstance(entry.value, Each)
        else entry.value.place
        for spec in config.maps.values()
        for entry in spec.entries
    }


def describe_error(loaded: LoadedWork, config: Config, error: BaseException, fallback: Place) -> Fault:
    """Converts an exception to a fault for the editor, at the line of its field or expression, or else at
    `fallback`.
    """
    label = getattr(error, "place", "")
    text = getattr(error, "text", "")
    written = (place for place, value in leaves(config.raw_values) if text and value in (text, f"{{{text}}}"))
    place = locate_entries(config).get(label) or next(written, fallback)
    problem = Problem(getattr(error, "code", ""), str(error).removeprefix(f"{label}: "))
    return loaded.describe(config.locate(place, problem))


def describe_field_errors(
    loaded: LoadedWork, config: Config, errors: Sequence[FieldError], wanted: Any, fallback: Place, choices: Choices
) -> Iterator[Fault]:
    """Groups the errors of a map's fields into one fault for each field, with its remedies.

    The error of a named value is shown at the line that defines it, not at its uses.
    """
    places = locate_entries(config)
    groups = group_by(errors, lambda item: item.error.place if item.error.place in places else item.field.place)
    finder = RemedyFinder(loaded.text, config, choices)
    for label, group in groups.items():
        found = first_of_each(group, _cause_of)
        rules = {item.field.place for item in group}
        distinct = list({str(item.error): item for item in reversed(found)}.values())[::-1]
        shown = found if len(found) <= MAX_CASES else distinct[:MAX_CASES]
        own = places.get(label) or _find_step(config, found[0]) or fallback
        problem = Problem(found[0].error.code, "")
        fault = loaded.describe(config.locate(own, problem))
        fields = [loaded.describe(config.locate(places.get(name, own), problem)) for name in rules]
        place = fault["place"] or label.split(".", 2)[-1]
        yield {
            **fault,
            "place": place,
            "count": len(found),
            "cases": [_describe(item, config, wanted) for item in shown],
            "remedies": finder.find(found[0].error, found[0].field.place),
            "field_lines": sorted(field["line"] for field in fields),
        }


def _find_step(config: Config, item: FieldError) -> Place | None:
    """Returns the place in the configuration of the step's `each` whose list expression has failed, or None."""
    text = item.field.program.text if item.field.program else None
    lists = (place for place, value in leaves(config.raw_values) if place[-1] == "each" and value == text)
    return next((place for place in lists if place[0] != "map"), None)


def _describe(item: FieldError, config: Config, wanted: Any) -> FaultCase:
    case: FaultCase = {
        "problem": str(item.error).removeprefix(f"{item.error.place}: "),
        "item": ", ".join(f"{one.list_name} {one.number}" for one in item.items),
        "content": _summarize(item.items[-1].value) if item.items else "",
    }
    if (row := _find_missed_row(item, config, wanted)) is not None:
        case["row"] = row
    return case


def _cause_of(item: FieldError) -> object:
    return tuple((one.list_name, one.number) for one in item.items), str(item.error)


def _summarize(value: Any) -> str:
    """Returns a short text with the first values of a list's item, by which a person recognises the item."""
    parts: list[str] = []
    for path, leaf in leaves(value):
        name = next((str(key) for key in reversed(path) if key != TEXT_KEY and type(key) is not int), "")
        parts.append(f"{name} {leaf!s:.{_MAX_CONTENT_CHARS}}".strip())
        if sum(map(len, parts)) > _MAX_CONTENT_CHARS:
            break
    return shorten(" · ".join(parts), _MAX_CONTENT_CHARS)


def _find_missed_row(item: FieldError, config: Config, wanted: Any) -> MissedRow | None:
    """Returns the table row to add when a map's field has failed because a lookup lacks its key, or None.

    Where the field is only that lookup, the row's value is taken from the wanted result.
    """
    if item.missed is None or item.missed.section[0] != "lookup":
        return None
    options = config.raw_values["lookup"][item.missed.section[1]]
    cells = {name: str(value) for name, value in item.missed.values.items()}
    if "value" in options and item.field.program and _ONLY_LOOKUP.fullmatch(item.field.program.text):
        with suppress(LookupError, TypeError):
            for key in item.path:
                is_single = key == 0 and not isinstance(wanted, list)
                wanted = wanted if is_single else wanted[key]
            cells |= {} if isinstance(wanted, (Mapping, list)) or wanted is None else {options["value"]: str(wanted)}
    return {"table": options["csv"], "cells": cells} if "csv" in options else None
