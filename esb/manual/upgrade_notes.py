"""The rows of the upgrade page that apply to a configuration.

A row states its condition in a comment, such as `<!-- if: split from.file,from.sftp -->`. Each word must hold, and a
comma separates alternatives. `a.b` is a key `b` anywhere below a key `a`. `a=text` also needs that text in the value,
and `=text` finds it in any value. A word of `SEARCHES`, such as `@otherwise`, finds settings that keys alone cannot
describe. A row without a condition applies to everybody."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, TypedDict

from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.manual.sections import CONDITION, split_sections, strip_markup

UPGRADE_PAGE: Final = "tasks/upgrade.md"
FORMAT_1_SECTION: Final = "From format 1"
FIRST_VERSIONS: Final = frozendict({11: "0.1", 16: "0.2", 19: "0.3", 21: "0.4", 22: "0.5"})
"""The first version that wrote each format. Before 0.8 a store told nothing else about its version."""

_ROW: Final = re.compile(r"^\| (?!if you \||---)(.*?) \| (.*) \|$", re.MULTILINE)

Version = tuple[int, ...]
"""The first two numbers of a version."""
Setting = tuple[tuple[str | int, ...], Any]


class UpgradeNote(TypedDict):
    """A row of the upgrade page. `keys` are the first setting for each word of its condition, or all that a search
    finds."""

    section: str
    text: str
    keys: list[str]


def find_store_version(written_by: str, store_format: int) -> Version:
    """The version that has written a store, or else the first one that may have."""
    fitting = [version for number, version in FIRST_VERSIONS.items() if number <= store_format]
    return _parse_version(written_by or max(fitting, default="0.1"))


def _parse_version(text: str) -> Version:
    return tuple(map(int, re.findall(r"\d+", text)[:2]))


def list_upgrade_notes(
    page: str, config: Config, since: Version, *, has_new_format: bool = False
) -> Iterator[UpgradeNote]:
    """Yields the rows of the upgrade page that apply to a configuration, from the sections of version `since` and
    later. `has_new_format` says that the configuration which ran last had an earlier format.
    """
    settings = list(leaves({name: value for name, value in config.raw_values.items() if name != "test"}))
    for section in split_sections(page):
        applies = has_new_format if section.title == FORMAT_1_SECTION else _parse_version(section.title) >= since
        if section.level != 2 or not applies:
            continue
        for case, effect in _ROW.findall(section.markdown):
            words = " ".join(CONDITION.findall(case)).split()
            found = [SEARCHES[word](config) if word in SEARCHES else _find_setting(word, settings) for word in words]
            if all(found):
                text = f"If you {strip_markup(case)}: {strip_markup(effect)}"
                keys = dict.fromkeys(key for paths in found for key in paths)
                yield {"section": section.title, "text": text, "keys": list(keys)}


def _find_otherwise_among_all(config: Config) -> list[str]:
    """Finds the settings that the upgrade note with the condition `@otherwise` applies to.

    These are the cases of each route with `match = "all"` that has `otherwise` behind other cases. A table with `when`
    is left out, because its results have not changed.
    """
    routes = [route for route in config.written.routes.values() if route.match == "all" and route.decision is None]
    return [f"route.{route.name}.cases" for route in routes if len(route.cases) > 1 and route.cases[-1].when is None]


SEARCHES: Final[Mapping[str, Callable[[Config], list[str]]]] = frozendict({"@otherwise": _find_otherwise_among_all})


def _find_setting(word: str, settings: Sequence[Setting]) -> list[str]:
    """Returns the path of the first setting that meets one word of a row's condition, as a list. The list is empty if
    none does.
    """
    for alternative in word.split(","):
        keys, _, text = alternative.partition("=")
        for path, value in settings:
            remaining = iter(path)
            if all(key in remaining for key in keys.split(".") if key) and text.lower() in str(value).lower():
                return [".".join(key for key in path if isinstance(key, str))]
    return []
