"""The sections of a configuration that belong to one route: finds them, and puts them back after an edit. Pure.

All other text of a file stays as it is, and so do the comments, which belong to the section below them."""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct

from esb.config.toml.positions import Positions
from esb.groups import group_by, group_pairs
from esb.message.caches import sized_cache

EDITED_KINDS: Final = ("map", "route", "steps", "target", "lookup", "decision")
"""The kinds of sections that the editor shows, in its order."""
_NAMED_KINDS: Final = (*EDITED_KINDS, "template", "topic", "connection")
_IRRELEVANT_KINDS: Final = ("test", "probe", "alert", "notify", "waive")
_KEY: Final = r"""(?:[A-Za-z0-9_-]+|"[^"\\\n]*"|'[^'\n]*')"""
_TOKEN: Final = re.compile(
    rf"""^(?P<header>[ \t]*\[\[?[ \t]*{_KEY}(?:[ \t]*\.[ \t]*{_KEY})*[ \t]*\]\]?)
    | \"\"\"(?>[^"\\]|\\[\s\S]|"(?!""))*+"{{3,5}} | '''(?>[^']|'(?!''))*+'{{3,5}}
    | "(?>[^"\\\n]|\\.)*+" | '[^'\n]*' | (?P<comment>^[ \t]*\#.*\n)| \#.* | (?P<open>[\[{{]) | (?P<close>[\]}}])""",
    re.MULTILINE | re.VERBOSE,
)
_QUOTED_NAME: Final = re.compile(r"""["':]([\w.-]++)(?=\\?["'])""")
_HAS_INDIRECT_NAMES: Final = re.compile(r"\$\{|\btable\s*=|\ballow\s*=")
"""A template or a routing table names targets and maps that no text shows."""


class TomlSection(Struct, frozen=True):
    """One section of a TOML text, from its header to the next header.

    `key` is `map.order` also for `[map.order.shipTo]`, and "" for the text before the first header. `names` are the
    names that the section quotes.
    """

    key: str
    text: str
    names: frozenset[str]

    @property
    def kind(self) -> str:
        return self.key.partition(".")[0]

    @property
    def name(self) -> str:
        return self.key.partition(".")[2]


@sized_cache(64)
def split_sections(text: str) -> Sequence[TomlSection]:
    """The sections of a text, which together are that text."""
    starts = [(0, "")]
    depth = 0
    comments = (0, 0)
    for token in _TOKEN.finditer(text):
        above = comments[0] if comments[1] == token.start() else token.start()
        if token["comment"]:
            comments = (above, token.end())
        elif token["header"] and not depth:
            starts.append((above, ".".join(map(str, Positions("").next_path(token["header"].strip())[:2]))))
        else:
            depth = max(0, depth + bool(token["open"]) - bool(token["close"]))
    ends = [*(start for start, _ in starts[1:]), len(text)]
    return [_make_section(key, text[start:end]) for (start, key), end in zip(starts, ends, strict=True)]


def _make_section(key: str, text: str) -> TomlSection:
    return TomlSection(key, text, frozenset(_QUOTED_NAME.findall(text)))


def follow_names(sections: Iterable[TomlSection], names: Iterable[str]) -> list[TomlSection]:
    """Returns the sections with these names, and all sections that they name directly or indirectly."""
    by_name = group_by(sections, lambda section: section.name)
    found = list[TomlSection]()
    waiting = list(names)
    while waiting:
        for section in by_name.pop(waiting.pop(), ()):
            found.append(section)
            waiting += section.names
    return found


def list_routes(texts: Mapping[str, str]) -> list[str]:
    """The names of the routes that have a section."""
    sections = (section for text in texts.values() for section in split_sections(text))
    return list(dict.fromkeys(item.name for item in sections if item.kind == "route" and item.name))


def choose_route(route: str, excerpt: str) -> str:
    """Returns the name of the route in an excerpt: `route`, or its new name if the excerpt has renamed it."""
    written = list_routes({"": excerpt})
    return route if route in written or not written else written[0]


def choose_sections(texts: Mapping[str, str], route: str, more_names: Iterable[str] = ()) -> dict[str, list[str]]:
    """Chooses the TOML sections to show in the editor: those that a route uses. Returns their keys by file.

    The file with the route's maps comes first, or else its own.
    """
    files = {name: split_sections(text) for name, text in texts.items()}
    sections = [item for found in files.values() for item in found if item.kind in _NAMED_KINDS and item.name]
    own = [item for item in sections if item.key == f"route.{route}"]
    names = [*more_names, *(name for item in own for name in item.names)]
    used = {item.key for item in (*own, *follow_names((item for item in sections if item.kind != "route"), names))}
    chosen = (
        (name, item.key)
        for kind in EDITED_KINDS
        for name, found in files.items()
        for item in found
        if item.kind == kind and item.key in used
    )
    return group_pairs(dict.fromkeys(chosen))


def _group(text: str) -> dict[str, str]:
    """Returns the text of a file's sections by key, without blank lines at its end."""
    texts = group_pairs((section.key, section.text) for section in split_sections(text))
    return {key: "".join(found).rstrip() for key, found in texts.items()}


def cut_excerpt(text: str, keys: Sequence[str]) -> str:
    """Extracts the TOML sections with these keys from a file's text for the editor, with LF as the line end."""
    texts = _group(text.replace("\r\n", "\n"))
    return "\n".join(f"{texts[key]}\n" for key in keys if key in texts)


def merge_excerpt(text: str, keys: Collection[str], excerpt: str) -> str:
    """The text with the excerpt in place of the sections with these keys. A changed section stays at its place, and a
    new one follows the section before it in the excerpt. The excerpt has the line ends of the text."""
    blank = "\r\n\r\n" if "\r\n" in excerpt else "\n\n"
    old = _group(text)
    new = _group(excerpt)
    head = new.pop("")
    if head and new:
        first = next(iter(new))
        new[first] = f"{head}{blank}{new[first]}"
    added: dict[str, list[str]] = {}
    before = ""
    for key in new:
        if key in keys and key in old:
            before = key
        else:
            added.setdefault(before, []).append(new[key])
    sections = split_sections(text)
    last = {section.key: section for section in sections}
    parts: list[str] = []
    for section in sections:
        key = section.key
        content = section.text.rstrip()
        if not key or key not in keys:
            parts.append(section.text)
        elif section is last[key] and key in new:
            own = content if _is_same(old[key], new[key]) else new[key]
            parts.append(blank.join([own, *added.pop(key, ())]) + section.text[len(content) :])
        elif key in new and _is_same(old[key], new[key]):
            parts.append(section.text)
    merged = "".join(parts)
    return blank.join([merged.rstrip(), *added[""]]) + blank[: len(blank) // 2] if added else merged


def _is_same(one: str, other: str) -> bool:
    return one.replace("\r\n", "\n") == other.replace("\r\n", "\n")


def select_needed(texts: Mapping[str, str], route: str, excerpt: str) -> frozenset[str]:
    """Returns the keys of the TOML sections that must be loaded to test a route with the editor's text `excerpt`.

    Loading only these is quick also in a large configuration.
    """
    sections = [section for text in texts.values() for section in split_sections(text)]
    named = [item for item in sections if item.kind in _NAMED_KINDS and item.name]
    general = [item for item in sections if item.kind not in _IRRELEVANT_KINDS]
    general = [item for item in general if not (item.kind in _NAMED_KINDS and item.name)]
    senders = [item for item in named if route in item.names and item.kind == "route"]
    names = {
        route,
        *(name for item in (*split_sections(excerpt), *general, *senders) for name in (item.name, *item.names)),
    }
    found = follow_names(named, names)
    if any(_HAS_INDIRECT_NAMES.search(text) for text in (excerpt, *(item.text for item in found))):
        found = follow_names(named, {*names, *(item.name for item in named if item.kind in ("map", "target"))})
    return frozenset(item.key for item in (*general, *found))


def keep_sections(text: str, keys: Collection[str]) -> str:
    """Blanks all sections of a text except those with these keys. The line numbers stay the same."""
    return "".join(item.text if item.key in keys else "\n" * item.text.count("\n") for item in split_sections(text))
