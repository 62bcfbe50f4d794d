"""Finds the fields of a form that name a secret: alone, or together with the text of the template around them."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from esb.config.sections.files.templates import fill_placeholders
from esb.config.sections.option_values import leaves
from esb.config.specs.routes import TemplateSpec
from esb.config.toml.keys import CONNECTION
from esb.errors import Problem
from esb.expressions.secret_references import REFERENCE

_FIRST_MARK: Final = 0xE000
"""Characters for private use stand for the fields. A form takes none, since they are not printable."""
_BEGUN_BY_TEMPLATE: Final = re.compile(r"\{?secret:.*[A-Za-z0-9]")
"""The template itself writes `secret:` and a part of the name, as in `secret:partner-${name}`."""


def check_secret_names(spec: TemplateSpec, given: Mapping[str, Any]) -> Iterator[Problem]:
    """A problem for each field that chooses a secret. `given` are the values of the form, without defaults."""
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
