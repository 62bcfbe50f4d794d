"""Puts suggested steps into a route that has steps, cases and targets of its own, so that these go on working."""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import count
from typing import Any, Final

from esb.config.sections.option_values import leaves
from esb.config.specs.components import Place
from esb.config.toml import syntax
from esb.config.toml.positions import Positions
from esb.config.toml.writer import format_expression, format_value
from esb.features.new_map.suggestion import format_steps
from esb.features.workbench.excerpt import split_sections

Step = Mapping[str, Any]

_SUGGESTED: Final = frozenset(("read", "map", "write"))
_OF_SAMPLES: Final = frozenset(
    ("encoding", "delimiter", "decimal", "count", "types", "groups", "prefixes", "namespaces", "columns", "nulls")
)
"""The options that the samples decide, also by their absence."""
_BODY_FIELD: Final = re.compile(r"""(?<![\w."'])body(?:\.\w+\b(?!\()|\["[^"\\]*"\]|\['[^'\\]*'\]|\[\d+\])+""")
_PLACEHOLDER: Final = re.compile(r"\{[^{}]*\}")


def with_suggested_steps(text: str, route: str, suggested: Sequence[Step], own_targets: Collection[str]) -> str:
    """Returns the editor's text with the suggested steps in the route's `do`.

    The route's cases and `own_targets` come after its steps. If it gets its first map, the fields that they read are
    saved in variables. A `do` with comments or conditions is left as it is, and a comment names the steps.
    """
    positions = Positions(text)
    place = ("route", route, "do")
    if place not in positions:
        return _with_first_steps(text, route, suggested) if positions.has_header(place[:2]) else text
    values = syntax.parse(text, "")
    old = _list_steps(values["route"][route]["do"])
    start, end = positions.span(place)
    if "#" in text[start:end] or text[start:].startswith("[[") or any(map(_is_conditional, old)):
        line = text.rfind("\n", 0, start) + 1
        steps = format_value(_merge_steps(old, suggested, {}))
        return f"{text[:line]}# the suggested maps need the steps {steps}\n{text[line:]}"
    later = {} if any("map" in step for step in old) else dict(_list_later_texts(values, route, own_targets))
    variables = _name_variables(later, text)
    edits = {positions.span(at): format_expression(new) for at, new in _use_variables(later, variables)}
    edits[start, end] = format_steps(_merge_steps(old, suggested, variables))
    for (begin, stop), new in sorted(edits.items(), reverse=True):
        text = text[:begin] + new + text[stop:]
    return text


def _with_first_steps(text: str, route: str, steps: Sequence[Step]) -> str:
    sections = split_sections(text)
    own = next(item for item in sections if item.key == f"route.{route}")
    completed = f"{own.text.rstrip()}\ndo = {format_steps(steps)}\n\n"
    return "".join(completed if item is own else item.text for item in sections)


def _list_steps(steps: object) -> list[Step]:
    return [step for step in steps if isinstance(step, Mapping)] if isinstance(steps, list) else []


def _is_conditional(step: Step) -> bool:
    return not _SUGGESTED.isdisjoint(step) and not step.keys().isdisjoint(("if", "into"))


def _merge_steps(old: Sequence[Step], suggested: Sequence[Step], variables: Mapping[str, str]) -> list[Step]:
    """Returns the suggested steps with the route's other steps, each on its side of the maps."""
    read, *maps, write = suggested
    at = next((at for at, step in enumerate(old) if "map" in step or "write" in step), len(old))
    end = next((end for end, step in enumerate(old) if "write" in step), len(old))
    begin = next((begin for begin, step in enumerate(old[:at]) if "read" in step), 0)
    saving = [{"set": {name: field for field, name in variables.items()}}] if variables else []
    return [
        *_select_own(old[:begin]),
        _with_options(read, "read", old),
        *_select_own(old[begin:at]),
        *saving,
        *maps,
        *_select_own(old[at:end]),
        _with_options(write, "write", old),
        *_select_own(old[end:]),
    ]


def _select_own(steps: Sequence[Step]) -> list[Step]:
    return [step for step in steps if _SUGGESTED.isdisjoint(step)]


def _with_options(new: Step, kind: str, steps: Sequence[Step]) -> Step:
    """Adds to a suggested read or write step the options that the route's own one has, such as `bad`."""
    old = next((step for step in steps if kind in step), {})
    if old.get(kind) != new[kind]:
        return {**new, **({"bad": old["bad"]} if "bad" in old else {})}
    merged = {**new, **{key: value for key, value in old.items() if key not in (*_OF_SAMPLES, *new)}}
    if isinstance(old.get("arrays"), list):
        merged["arrays"] = list(dict.fromkeys([*old["arrays"], *new.get("arrays", ())]))
    return merged


def _list_later_texts(values: Mapping[str, Any], route: str, targets: Collection[str]) -> Iterator[tuple[Place, str]]:
    """Yields the conditions and templates that are evaluated after the route's steps, with their places."""
    own = values["route"][route]
    for key in ("cases", "to"):
        for place, text in leaves(own.get(key), ("route", route, key)):
            if isinstance(text, str) and "do" not in place[3:] and not {"on", "when", "if"}.isdisjoint(place[3:]):
                yield place, text
    for name, target in values.get("target", {}).items():
        if name in targets and "do" not in target:
            yield from (item for item in leaves(target, ("target", name)) if isinstance(item[1], str))


def _list_expressions(place: Place, text: str) -> list[str]:
    return _PLACEHOLDER.findall(text) if place[0] == "target" else [text]


def _name_variables(texts: Mapping[Place, str], whole: str) -> dict[str, str]:
    """Returns a free variable for each field of the body that these texts read."""
    expressions = (item for place, text in texts.items() for item in _list_expressions(place, text))
    variables: dict[str, str] = {}
    for field in dict.fromkeys(field for item in expressions for field in _BODY_FIELD.findall(item)):
        word = re.findall(r"[A-Za-z][A-Za-z0-9_]*", field)[-1].lower()
        names = (f"local.{word}{number if number > 1 else ''}" for number in count(1))
        variables[field] = next(name for name in names if name not in whole and name not in variables.values())
    return variables


def _use_variables(texts: Mapping[Place, str], variables: Mapping[str, str]) -> Iterator[tuple[Place, str]]:
    """Yields each of the texts that reads a field, with the field's variable in its place."""
    for place, text in texts.items():
        changed = text
        for expression in _list_expressions(place, text):
            changed = changed.replace(expression, _BODY_FIELD.sub(lambda field: variables[field[0]], expression))
        if changed != text:
            yield place, changed
