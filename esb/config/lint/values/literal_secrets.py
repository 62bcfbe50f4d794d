"""Finds secrets that are written in the configuration. Everybody who reads it, its history or a backup sees them."""

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from esb.config.map_fields import Computed, Fixed
from esb.config.model import Config
from esb.config.sections.expressions import ExpressionChecker
from esb.config.sections.option_values import leaves
from esb.config.specs.components import Place
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.ways import steps_of_routes
from esb.expressions.secret_references import REFERENCE
from esb.expressions.syntax.syntax_tree import Call, Constant, ListLiteral, MapLiteral, Ternary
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
_MASK: Final = re.compile(r"[\W_]*(redacted|removed|hidden|masked|xxx+)?[\W_]*", re.IGNORECASE)
"""A text that stands in the place of a secret."""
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
    is_constant = "{" not in text and _MASK.fullmatch(text) is None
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
            literals = _literals_in(key, fields.get(key), expressions)
            secrets = [text for name, text in literals if is_literal_secret(name, text)]
            place = (*step.place, step.component.name, key)
            hint = _FIELD_HINT if key.startswith("body") else _HEADER_HINT
            if secrets and key.startswith("body") and all(map(str.isalpha, secrets)):  # a mere word may be data
                _ask_about_secret(place, key, hint, diagnostics)
            elif secrets:
                refuse_secret(place, diagnostics, is_stored=is_stored, hint=hint)
    for place, name, value in _named_constants(config, expressions):
        if is_literal_secret(name, value):
            _ask_about_secret(place, name, _FIELD_HINT if place[0] == "map" else _HEADER_HINT, diagnostics)


def _ask_about_secret(place: Place, name: str, hint: str, diagnostics: Diagnostics) -> None:
    message = f"{message_prefix(place)}{name} looks like a secret, and everybody who can read the configuration sees it"
    diagnostics.block(place, "W326", message, hint, waive_if="it is no secret")


def _named_constants(config: Config, expressions: ExpressionChecker) -> Iterator[tuple[Place, str, Any]]:
    """Yields the variables and the constants in the fields of maps, each with its place and its name."""
    for path, value in leaves(dict(config.var)):
        yield ("var", *path), str(path[-1]), value
    for entry in (entry for spec in config.maps.values() for entry in spec.entries):
        written = entry.value
        field = "".join(entry.path[-1:])
        if isinstance(written, Fixed):
            yield written.place, field, written.value
        elif isinstance(written, Computed):
            for name, text in dict.fromkeys(_literals_in(field, written.text, expressions)):
                yield written.place, name, text


def _literals_in(name: str, text: Any, expressions: ExpressionChecker) -> Iterable[tuple[str, str]]:
    """Returns the texts that the expression of a field can result in, each with the name of the field that gets it."""
    program = expressions.parse_expression(text) if isinstance(text, str) else None
    return () if program is None else _list_results(name, program.tree)


def _list_results(name: str, node: Any) -> Iterator[tuple[str, str]]:
    match node:
        case Ternary(yes=yes, no=no):
            yield from _list_results(name, yes)
            yield from _list_results(name, no)
        case ListLiteral(items=items):
            for item in items:
                yield from _list_results(name, item)
        case MapLiteral(entries=entries):
            for key, value in entries:
                yield from _list_results(_as_template(key), value)
        case _:
            yield name, _as_template(node)


def _as_template(node: Any) -> str:
    """Joins the strings of an expression, with `{}` for each part that is computed."""
    if isinstance(node, Call) and node.name == "+":
        return "".join(map(_as_template, node.arguments))
    return node.value if isinstance(node, Constant) and isinstance(node.value, str) else "{}"
