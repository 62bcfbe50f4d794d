"""The rows of the upgrade page that apply to a configuration.

A row states its condition in a comment, such as `<!-- if: split from.file,from.sftp -->`. Each word must hold, and a
comma separates alternatives. `a.b` is a key `b` anywhere below a key `a`. `a=text` also needs that text in the value,
and `=text` finds it in any value. A row without a condition applies to everybody."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final, TypedDict

from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.manual.sections import CONDITION, split_sections, strip_markup

UPGRADE_PAGE: Final = "tasks/upgrade.md"
STORE_FORMATS: Final = {
    "From 0.1 to 0.2": 11,
    "From 0.2 to 0.3": 16,
    "From 0.3 to 0.4": 19,
    "From 0.4 to 0.5": 21,
    "From 0.5 to 0.6": 22,
    "From 0.6 to 0.7": 22,
    "From 0.7 to 0.8": 22,
}
"""The format that the older version of each section writes. A store tells nothing else about its version."""

_ROW: Final = re.compile(r"^\| (?!if you \||---)(.*?) \| (.*) \|$", re.MULTILINE)

Setting = tuple[tuple[str | int, ...], Any]


class UpgradeNote(TypedDict):
    """`keys` are the first settings that fulfil the condition of the row."""

    section: str
    text: str
    keys: list[str]


def list_upgrade_notes(page: str, config: Config, store_format: int) -> Iterator[UpgradeNote]:
    """The rows for this configuration, from the first version on that may have written the store."""
    settings = list(leaves({name: value for name, value in config.raw_values.items() if name != "test"}))
    for section in split_sections(page):
        if section.level == 1 or STORE_FORMATS[section.title] < store_format:
            continue
        for case, effect in _ROW.findall(section.markdown):
            keys = [_find_setting(word, settings) for word in " ".join(CONDITION.findall(case)).split()]
            if all(keys):
                text = f"If you {strip_markup(case)}: {strip_markup(effect)}"
                yield {"section": section.title, "text": text, "keys": list(dict.fromkeys(keys))}


def _find_setting(word: str, settings: Sequence[Setting]) -> str:
    """The path of the first setting that fits an alternative of the word, or ""."""
    for alternative in word.split(","):
        keys, _, text = alternative.partition("=")
        for path, value in settings:
            remaining = iter(path)
            if all(key in remaining for key in keys.split(".") if key) and text.lower() in str(value).lower():
                return ".".join(key for key in path if isinstance(key, str))
    return ""
