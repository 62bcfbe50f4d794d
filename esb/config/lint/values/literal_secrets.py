"""Finds secrets that are written in the configuration. Everybody who reads it, its history or a backup sees them."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

from esb.config.map_fields import Computed, Fixed
from esb.config.model import Config
from esb.config.sections.expressions import ExpressionChecker
from esb.config.sections.option_values import leaves
from esb.config.specs.components import Place
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.ways import steps_of_routes
from esb.expressions.secret_references import REFERENCE
from esb.expressions.syntax.syntax_tree import Constant
from esb.redaction import is_secret

_SECRET_NAME: Final = re.compile(
    r"(^|[._-]|(?-i:(?<=[a-z])(?=[A-Z])))"
    r"(password|passwd|secret|authorization|(api|secret|subscription|functions)[_-]?key"
    r"|(access|auth|api|bearer|private|x)[_-]?token)$|(^|\.)token$|^(header\.)?cookie$",
    re.IGNORECASE,
)
"""A name whose value is a secret itself, not something about one (`token_url`)."""
_URL_WITH_LOGIN: Final = re.compile(
    r"://[^/@\s{}]+:[^/@\s{}]+@|[?&](?:token|password|secret|api_?key|sig)=[^&{}\s]+", re.IGNORECASE
)
"""A URL that contains a login or a key."""
_QUOTED_NAME: Final = re.compile(r"""\[["']([^"']*)["']\]$""")
_HEADER_HINT: Final = "move it to an [auth.NAME], with a reference to the secret"
_FIELD_HINT: Final = 'move it to [secrets], and let the target fill it in: secrets = { FIELD = "secret:NAME" }'


def is_literal_secret(name: str, text: Any, *, is_option: bool = False) -> bool:
    """Whether a text is a secret by its name, or is a URL with one. A mask such as `***` is no secret.

    An option may have placeholders. It is never data, so more names count for it, such as `iban`.
    """
    if not isinstance(text, str):
        return False
    text = REFERENCE.sub("{}", text)
    is_named = _SECRET_NAME.search(_QUOTED_NAME.sub(r".\1", name)) is not None or (is_option and is_secret(name))
    is_constant = "{" not in text and any(map(str.isalnum, text))
    return (is_named and is_constant) or _URL_WITH_LOGIN.search(text) is not None


def refuse_secret(place: Place, diagnostics: Diagnostics, *, is_stored: bool, hint: str = _HEADER_HINT) -> None:
    """Reports E172. A stored configuration cannot be edited and its messages need it, so it stays valid."""
    report = diagnostics.block if is_stored else diagnostics.add
    report(place, "E172", f"{message_prefix(place)}the configuration contains a secret", hint)


def check_constants(
    config: Config, diagnostics: Diagnostics, expressions: ExpressionChecker, *, is_stored: bool
) -> None:
    """Reports each secret among the constants of steps, maps and variables."""
    for step in steps_of_routes(config):
        fields = step.main_value if isinstance(step.main_value, dict) else {}
        for key in step.effect.sets:
            if is_literal_secret(key, _constant_value(fields.get(key), expressions)):
                hint = _FIELD_HINT if key.startswith("body") else _HEADER_HINT
                refuse_secret((*step.place, step.component.name, key), diagnostics, is_stored=is_stored, hint=hint)
    for place, name, value in _named_constants(config, expressions):
        if is_literal_secret(name, value):
            message = f"{name} looks like a secret, and everybody who can read the configuration sees it"
            hint = _FIELD_HINT if place[0] == "map" else _HEADER_HINT
            diagnostics.block(place, "W326", message_prefix(place) + message, hint, waive_if="it is no secret")


def _named_constants(config: Config, expressions: ExpressionChecker) -> Iterator[tuple[Place, str, Any]]:
    """Yields the variables and the fixed fields of maps, each with its place and its name."""
    for path, value in leaves(dict(config.var)):
        yield ("var", *path), str(path[-1]), value
    for entry in (entry for spec in config.maps.values() for entry in spec.entries):
        written = entry.value
        if isinstance(written, Fixed):
            yield written.place, "".join(entry.path[-1:]), written.value
        elif isinstance(written, Computed):
            yield written.place, "".join(entry.path[-1:]), _constant_value(written.text, expressions)


def _constant_value(text: Any, expressions: ExpressionChecker) -> Any:
    """The value of an expression that is only a constant, else None."""
    program = expressions.parse_expression(text) if isinstance(text, str) else None
    return program.tree.value if program is not None and isinstance(program.tree, Constant) else None
