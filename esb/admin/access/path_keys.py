"""Takes the keys of a message out of the field paths that a user without the right to payloads gets.

A key can be a value, as in `body.accounts.DE89370400.limit`. So a path keeps only the names that the configuration or
one of its contracts has.
"""

import asyncio
import re
from collections.abc import Collection, Mapping
from pathlib import PurePath
from typing import Any, Final

from esb.config.locations import read_companion_files
from esb.config.model import Config
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER

_PATH_FIELDS: Final = frozenset({"trouble", "place", "rule", "waivable", "next"})
"""The fields of responses that have the path of an error."""
_STEP: Final = r'\.(?P<name>\w[\w:-]*(?<![:-]))|\["(?P<text>.*?)(?:"\](?=[.\[:,]|\s\(|$)|$)|\[\d*\]'
_PATH: Final = re.compile(rf"\bbody(?:{_STEP})+")
_NAME: Final = re.compile(r"\w+")
_names_by_hash: dict[str, frozenset[str]] = {}


async def read_known_names(config: Config) -> frozenset[str]:
    """Returns the names in the texts, contracts and stylesheets of a configuration. The last result is kept."""
    names = _names_by_hash.get(config.hash)
    if names is None:
        names = await asyncio.to_thread(_collect_names, config)
        _names_by_hash.clear()
        _names_by_hash[config.hash] = names
    return names


def _collect_names(config: Config) -> frozenset[str]:
    try:
        files = read_companion_files(config)
    except OSError:  # the files are being replaced
        files = {}
    beside = (content for name, content in files.items() if LOOKUPS_FOLDER not in PurePath(name).parts)
    texts = (*config.file_texts.values(), *(content.decode(errors="replace") for content in beside))
    return frozenset(name for text in texts for name in _NAME.findall(text))


def hide_unknown_keys(text: str, names: frozenset[str]) -> str:
    """Returns a text with `*` for each key of a path that is not made of these names."""

    def hide_step(step: re.Match[str]) -> str:
        words = _NAME.findall(step["name"] or step["text"] or "")
        return step[0] if names.issuperset(words) else ".*"

    return _PATH.sub(lambda path: re.sub(_STEP, hide_step, path[0]), text)


async def hide_in_paths(response: Any, config: Config, fields: Collection[str] = _PATH_FIELDS) -> Any:
    """Returns a copy of a plain response without unknown keys in its paths. Such a path cannot be waived."""
    return _hide(response, await read_known_names(config), fields)


def _hide(value: Any, names: frozenset[str], fields: Collection[str], field: str = "") -> Any:
    if isinstance(value, Mapping):
        return {name: _hide(item, names, fields, name) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [_hide(item, names, fields) for item in value]
    if not isinstance(value, str) or field not in fields:
        return value
    hidden = hide_unknown_keys(value, names)
    return "" if field == "waivable" and hidden != value else hidden
