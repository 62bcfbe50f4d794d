"""Turns the fields of a template's form into a route. A field is a value: never TOML, and never an expression."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from esb.config.model import Config
from esb.config.sections.files.templates import fill_placeholders, format_template_route
from esb.config.sections.option_values import leaves
from esb.config.sections.rows.cell_addresses import check_addresses
from esb.config.specs.routes import TemplateParameter, TemplateSpec
from esb.config.toml.keys import CONNECTION
from esb.config.toml.structs import NAME_PATTERN
from esb.errors import ConfigError, Problem
from esb.expressions.secret_references import REFERENCE
from esb.features.drafts.text.outline import read_outline
from esb.plugin.option_types import Expression
from esb.plugin.registry import Registry

MAX_FIELD_CHARS: Final = 2000
ROUTE_FIELD: Final = "route-name"
"""The place of a problem with the name of the route. No parameter has a hyphen."""
_NUMBER: Final = re.compile(r"-?[0-9]{1,15}(\.[0-9]{1,15})?")
_NO_VALUE: Final = re.compile(r"[{}]|^(secret|env|file|credential):|(^|/)\.\.(/|$)")
_STRINGS: Final = re.compile(r""""(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'""")
_PROBE: Final = "zqprobezq"
_FIRST_MARK: Final = 0xE000
"""Characters for private use stand for the fields. A form takes none, since they are not printable."""
_BEGUN_BY_TEMPLATE: Final = re.compile(r"\{?secret:.*[A-Za-z0-9]")
"""The template itself writes `secret:` and a part of the name, as in `secret:partner-${name}`."""


def write_form_route(config: Config, registry: Registry, template: str, route: str, fields: Mapping[str, str]) -> str:
    """Checks the fields of a form, and returns the TOML of its route. An empty field takes its default.

    Raises ConfigError with problems whose places are the fields.
    """
    spec = config.templates[template]
    values = {}
    problems = [
        Problem("C951", "the template has no such field", place=name) for name in fields if name not in spec.params
    ]
    for name, parameter in spec.params.items():
        try:
            text = fields.get(name, "").strip()
            if text or parameter.default is None:
                values[name] = _parse_field(text, parameter, config)
        except ValueError as error:
            problems.append(Problem("C951", str(error), place=name))
    if route in config.routes:
        problems.append(Problem("C951", f'a route "{route}" exists already', "choose another name", place=ROUTE_FIELD))
    elif not NAME_PATTERN.fullmatch(route):
        message = "write at most 48 lower-case letters, digits and hyphens, and begin with a letter or digit"
        problems.append(Problem("C951", message, place=ROUTE_FIELD))
    problems += () if problems else check_secret_names(spec, values)
    if not problems:
        known = {name: values.get(name, parameter.default) for name, parameter in spec.params.items()}
        faults = dict.fromkeys(check_addresses(spec.route, known, values, config.var, registry.names("source")))
        problems += [Problem("C951", advice, place=name) for name, advice in faults]
    if problems:
        raise ConfigError(problems)
    for name in values:
        if spec.params[name].type in ("text", "list"):
            probe = [_PROBE] if spec.params[name].type == "list" else _PROBE
            added = format_template_route(route, template, spec, {**values, name: probe})
            expressions = [text for text in _list_expressions(config, registry, added) if _PROBE in text]
            problems += _check_in_expressions(name, fields[name].strip(), expressions)
    if problems:
        raise ConfigError(problems)
    return format_template_route(route, template, spec, values)


def find_field(spec: TemplateSpec, place: str) -> str:
    """Returns the name of the form field that caused a problem at this place of the configuration.

    For a text of the template, that is the only field in the text. It is "" if the text has several fields, or none.
    """
    for path, value in leaves(spec.route):
        if place.startswith("template.") and place.endswith(".".join(map(str, ("", "route", *path)))):
            names = [name for name in spec.params if f"${{{name}}}" in str(value)]
            return names[0] if len(names) == 1 else ""
    return place.rpartition(".")[2]


def choose_stand_in(parameter: TemplateParameter, config: Config) -> str:
    """Returns a placeholder value that most templates accept for a field, or "" if the field has a default."""
    texts = {"boolean": "true", "duration": "1m", "size": "1MB", "target": next(iter(config.targets), "")}
    return texts.get(parameter.type, "1") if parameter.default is None else ""


def _parse_field(text: str, parameter: TemplateParameter, config: Config) -> Any:
    """Converts the text of a form field to the type of its parameter. Raises ValueError with advice."""
    if not text or len(text) > MAX_FIELD_CHARS:
        raise ValueError(f"write at most {MAX_FIELD_CHARS} characters" if text else "a value is needed")
    match parameter.type:
        case "number":
            if not _NUMBER.fullmatch(text):
                raise ValueError("write a number, such as 12 or 12.5")
            return float(text) if "." in text else int(text)
        case "boolean":
            if text not in ("true", "false"):
                raise ValueError("write true or false")
            return text == "true"
        case "list":
            return [_check_text(line.strip()) for line in text.splitlines() if line.strip()]
        case "target" if text not in config.targets:
            raise ValueError("choose one of the targets")
        case _:
            return _check_text(text)


def _check_text(text: str) -> str:
    if not text.isprintable() or _NO_VALUE.search(text):
        raise ValueError('write one line of plain text: no braces, no ".." in a path, and no name of a secret')
    return text


def _list_expressions(config: Config, registry: Registry, added: str) -> Iterator[str]:
    """Yields all expressions of the configuration with the route `added`, including those in braces in texts."""
    main = config.file.name
    outline = read_outline(config.file, registry, {**config.file_texts, main: f"{config.file_texts[main]}\n{added}"})
    found = [(item.text, item.is_template) for item in outline.expressions]
    for spec in outline.components:
        texts = (value for _, value in leaves(spec.options, all_fields=True) if isinstance(value, str))
        found += [(text, not isinstance(text, Expression)) for text in texts]
    for text, is_template in found:
        yield from _list_braced(text) if is_template else [text]


def _list_braced(text: str) -> Iterator[str]:
    depth = start = place = 0
    while place < len(text):
        string = _STRINGS.match(text, place) if depth else None
        if string:
            place = string.end()
            continue
        if text[place] == "{":
            start, depth = start if depth else place, depth + 1
        elif text[place] == "}" and depth:
            depth -= 1
            if not depth:
                yield text[start:place]
        place += 1


def _check_in_expressions(name: str, text: str, expressions: list[str]) -> Iterator[Problem]:
    """Reports a field whose text could change the meaning of an expression that it is filled into."""
    if any(_PROBE in _STRINGS.sub("", item) for item in expressions) and not _NUMBER.fullmatch(text):
        yield Problem("C951", "the template computes with this field, so it must be a number", place=name)
    elif expressions and re.search(r"""["'\\]""", text):
        yield Problem("C951", "this field cannot have quotes or backslashes", place=name)


def check_secret_names(spec: TemplateSpec, given: Mapping[str, Any]) -> Iterator[Problem]:
    """Returns a problem for each field of a form that names a secret, alone or together with the template's text around
    it.

    `given` are the values of the form, without defaults.
    """
    defaults = {name: parameter.default for name, parameter in spec.params.items()}
    marks = {name: chr(_FIRST_MARK + at) for at, name in enumerate(given)}
    masked = {name: _mask(value, marks[name]) for name, value in given.items()}
    choosing: set[str] = set()
    # A connection stands for its secrets.
    connections = [f"secret:{name}" for path, name in leaves(spec.route) if (path[0], path[-1]) == ("from", CONNECTION)]
    for text in _list_texts({"route": spec.route, "test": spec.test, CONNECTION: connections}):
        filled, shape = (_list_texts([fill_placeholders(text, {**defaults, **values})]) for values in (given, masked))
        for real, origins in zip(filled, shape, strict=True):
            parts = (origins[found.start() : found.end()] for found in REFERENCE.finditer(real))
            choosing.update(*(part for part in parts if not _BEGUN_BY_TEMPLATE.match(part)))
    for name in (name for name, mark in marks.items() if mark in choosing):
        yield Problem(
            "C951", "this field cannot name a secret or a connection", "only the template may name one", place=name
        )


def _mask(value: Any, mark: str) -> Any:
    """Replaces each character of a value that could be part of a secret's name by `mark`. The length stays."""
    if isinstance(value, list):
        return [_mask(item, mark) for item in value]
    return re.sub(r"[\w.:-]", mark, value) if isinstance(value, str) else value


def _list_texts(value: Any) -> list[str]:
    """The texts of a section or a list, with its keys."""
    return [text for path, leaf in leaves(value) for text in (*path, leaf) if isinstance(text, str)]
