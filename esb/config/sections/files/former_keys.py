"""The keys and values of earlier releases.

A stored configuration gets their present names, because nobody can edit it, and its messages still need it.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

ANY_NAME: Final = "*"
RENAMED_KEYS: Final[Mapping[tuple[str, ...], str]] = {
    ("bus", "canary", "table"): "config",
    ("auth", ANY_NAME, "value"): "secret",
}
"""The place of each key that an earlier release has accepted, and its present name."""
RENAMED_SOURCE_VALUES: Final = frozendict({("order", "name"): "path"})
"""Each option of a source with a value that an earlier release has accepted, and the present value."""
MERGED_CODES: Final = frozendict({"W610": "W615", "W842": "W615", "W910": "W615"})
"""Each finding of an earlier release that another one has replaced. Its waivers cover that one, also in files."""
FORM_KEYS: Final = ("editors", "approvers")
"""The keys that gave a template a form on the web page."""
STRICT_KEY: Final = "strict"
"""A former key of `[defaults]` and of routes. A stored configuration keeps it, because `earlier_groups.py` reads it."""
STRICT_HINT: Final = "remove the line: esb always holds a message whose result is probably wrong"


def rename_former_keys(values: dict[str, Any]) -> None:
    """Gives the keys and values of earlier releases their present names, in the parsed values of one stored file.

    It also removes the keys of forms.
    """
    for template in _find_tables(values, ("template", ANY_NAME)):
        for key in FORM_KEYS:
            template.pop(key, None)
    for (*path, former), present in RENAMED_KEYS.items():
        for section in _find_tables(values, path):
            if former in section:
                section.setdefault(present, section.pop(former))
    for (key, former), present in RENAMED_SOURCE_VALUES.items():
        for kind in ("route", "template"):
            for source in _find_tables(values, (kind, ANY_NAME, "from")):
                if source.get(key) == former:
                    source[key] = present


def find_present_key(place: Sequence[str | int]) -> str:
    """Returns the present name of the key at a place, or "" unless it has been renamed."""
    for pattern, present in RENAMED_KEYS.items():
        if len(pattern) != len(place):
            continue
        if all(wanted in (ANY_NAME, name) for wanted, name in zip(pattern, place, strict=True)):
            return present
    return ""


def _find_tables(value: Any, path: Sequence[str]) -> Iterator[dict[str, Any]]:
    """Yields the tables at a path. A list stands for each of its items."""
    if isinstance(value, list):
        for item in value:
            yield from _find_tables(item, path)
    elif isinstance(value, dict) and not path:
        yield value
    elif isinstance(value, dict):
        for name, inner in value.items():
            if path[0] in (ANY_NAME, name):
                yield from _find_tables(inner, path[1:])
