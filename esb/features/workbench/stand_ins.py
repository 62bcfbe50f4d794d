"""The values that a trial has in place of hidden ones. `***` alone is no address, type or condition, so a stand-in
keeps the form of its value. The real value is taken only where the files on disk do not load without it."""

import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from msgspec import Struct

from esb.config.loader import load_with_problems
from esb.config.toml.writer import format_value
from esb.features.drafts.text.hidden_texts import WrittenValue, fill_marks
from esb.plugin.registry import Registry
from esb.redaction import HIDDEN

_ADDRESS: Final = re.compile(r"(?:[A-Z]+ )?\w+://")
_HAS_CONSTANT: Final = re.compile(r"""["']|^[\d\s.+-]+$""")
_CONDITIONS: Final = ("when", "if", "keep")
_NEVER_REAL: Final = frozenset({"var", "map", "set", "template", "with", "test", "user", "group"})
"""A result could show the values below these keys, or an edited text could copy them into it."""


class StandIn(Struct, frozen=True):
    """The replacement for one hidden value of the configuration, such as a secret, while the workbench tests a route.

    `masked` and `real` are the TOML literals that can replace the value's placeholder `mark`. `real` is empty where the
    real value must never be used.
    """

    file: str
    keys: tuple[str, ...]
    mark: str
    masked: str
    real: str


def make_stand_in(file: str, mark: str, item: WrittenValue, masked: str) -> StandIn:
    """Chooses the literals that replace a hidden value in a trial.

    `masked` is the value as other pages show it. An address keeps its form without its login, and an expression that
    could give a secret constant becomes the constant `***`: neither needs its real value. A value that a result could
    show keeps none of its text, because the mask may have missed a part of the secret.
    """
    text = str(item.value)
    is_copied = not _NEVER_REAL.isdisjoint(item.keys)
    masked, address = HIDDEN if masked == text or is_copied else masked, _ADDRESS.match(text)
    if address and masked == HIDDEN:
        masked = f"{address[0]}hidden.invalid"
    elif item.keys[-1] in _CONDITIONS:
        masked = HIDDEN  # this does not load, so the real condition decides, as in the bus
    elif not (address or is_copied) and _HAS_CONSTANT.search(text):
        masked = f'"{HIDDEN}"'
    masked = f'"{HIDDEN}"' if item.keys[0] == "map" or "set" in item.keys else masked  # these are always expressions
    real = "" if address or is_copied else format_value(item.value)
    return StandIn(file, item.keys, mark, format_value(masked), real)


def fill_texts(texts: Mapping[str, str], stand_ins: Iterable[StandIn], *, is_real: bool) -> dict[str, str]:
    """Replaces the placeholders of hidden values in the configuration's texts, by the real values or by masked ones."""
    literals: dict[str, dict[tuple[tuple[str, ...], str], str]] = {name: {} for name in texts}
    for item in stand_ins:
        literals[item.file][item.keys, item.mark] = item.real if is_real else item.masked
    return {name: fill_marks(text, literals[name]) for name, text in texts.items()}


def select_real(
    main: Path, registry: Registry, texts: Mapping[str, str], stand_ins: Sequence[StandIn]
) -> list[StandIn]:
    """Returns the fewest hidden values that must be real, and not masked, for the configuration on disk to load.

    The editor's text is not considered, or an error that it provokes could uncover a secret.
    """

    def find_errors(real: Iterable[StandIn]) -> set[tuple[str, str]]:
        filled = fill_texts(fill_texts(texts, real, is_real=True), stand_ins, is_real=False)
        _, problems = load_with_problems(main, registry, filled)
        return {(item.code, item.place) for item in problems if item.severity == "error"}

    allowed = [item for item in stand_ins if item.real and f'"{item.mark}"' in texts[item.file]]
    if not allowed:
        return []
    masked = find_errors(())
    if not masked:
        return []
    errors = find_errors(allowed)
    if errors >= masked:
        return []
    for item in list(allowed):
        others = [other for other in allowed if other != item]
        if find_errors(others) <= errors:
            allowed = others
    return allowed
