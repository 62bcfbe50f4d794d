"""Reports secrets in plain text where no option is declared as one: constants, fields, headers."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

from esb.config.map_fields import Computed, Fixed
from esb.config.model import Config, Place
from esb.config.sections.expressions import ExpressionChecker
from esb.config.sections.option_values import leaves
from esb.config.sections.unavailable import steps_before_delivery
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.expressions.syntax_tree import Constant

_SECRET_NAMES: Final = re.compile(
    r"(^|[._-])(password|passwd|secret|api[_-]?key|authorization|(access|auth|api)[_-]token)$", re.IGNORECASE
)
"""Names whose value is a secret itself, not something about one (`token_url`)."""


def check_plain_secrets(config: Config, diagnostics: Diagnostics, expressions: ExpressionChecker) -> None:
    """Warns of each secret in plain text. Everybody who reads the configuration, its history or a backup
    can read it."""
    for place, name, value in _constants(config, expressions):
        if isinstance(value, str) and value.strip() and _SECRET_NAMES.search(name):
            message = (
                f"{message_prefix(place)}{name} looks like a secret, and everybody who can read the "
                f"configuration sees it"
            )
            hint = "move it to [secrets], and use an [auth.NAME] for the login"
            diagnostics.warn(place, "W326", message, hint)


def _constants(config: Config, expressions: ExpressionChecker) -> Iterator[tuple[Place, str, Any]]:
    """Texts that are the same for every message, each with its place and its name."""
    for path, value in leaves(dict(config.var)):
        yield ("var", *path), str(path[-1]), value
    for entry in (entry for spec in config.maps.values() for entry in spec.entries):
        if isinstance(written := entry.value, Fixed):
            yield written.place, "".join(entry.path[-1:]), written.value
        elif isinstance(written, Computed):
            yield written.place, "".join(entry.path[-1:]), _constant_value(written.text, expressions)
    for route in config.routes.values():
        for step in steps_before_delivery(route, config.targets):
            fields = step.main_value if isinstance(step.main_value, dict) else {}
            for key in step.effect.sets:
                yield (*step.place, step.component.name, key), key, _constant_value(fields.get(key), expressions)


def _constant_value(text: Any, expressions: ExpressionChecker) -> Any:
    """The value of an expression that is only a constant, else None."""
    program = expressions.parse_expression(text) if isinstance(text, str) else None
    return program.tree.value if program is not None and isinstance(program.tree, Constant) else None
