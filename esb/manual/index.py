"""The index of the search: each section with its stems, keywords and weight, and the usual words of the glossary."""

import posixpath
import re
import tomllib
from collections.abc import Iterator, Mapping
from functools import cache, cached_property
from pathlib import Path
from typing import Final

from msgspec import Struct

from esb.manual.sections import INDEX, ManualSection, split_sections, strip_markup
from esb.manual.stems import join_stems

GLOSSARY: Final = "concepts/glossary.md"
KEYWORDS: Final = Path(__file__).with_name("keywords.toml")
IN_HEADING: Final = 3
FUNCTIONS: Final = "reference/functions.md"
WEIGHTS: Final = (
    (r"^tasks/upgrade\.md#(?!upgrade-esb$)|^reference/errors/", 0.45),
    (r"^(?!reference/(adapters|formats)/).*README|glossary|architecture|store-format|delivery-rules", 0.6),
    (r"^reference/plugins/", 0.7),
    (r"^(tasks|getting-started)/", 1.0),
    (r"", 0.95),
)
"""The first pattern that is found in the address of a section gives its weight."""

_LISTED_PAGE: Final = re.compile(r"^- \[([^\]]+)\]\(([^)#]+)\)(.*(?:\n  .*)*)", re.MULTILINE)
_FIRST_CELL: Final = re.compile(r"\n\| (\[?`.*?) \|")
_NAME: Final = re.compile(r"`\[*(?:esb )?((?:--)?[A-Za-z][\w. -]*?)(?:\.NAME)?(?:[`\]]| =)")
_FUNCTION: Final = re.compile(r"(?=\b((?:[a-z]\w+\.)?\w+)\()")
"""Finds both `math.abs` and `abs`."""
_COMMAND_CODE_OR_CLASS: Final = re.compile(r"^esb ([a-z -]+\b)|^([A-Z]\d{3}) |^((?:[A-Z][a-z]+){2,}|[a-z_]+)$")
_REMARK: Final = re.compile(r"\([^)]*\)|` (?:as|of) a [\w ]+")
_GLOSSARY_ROW: Final = re.compile(r"^\| (?!our word|---)([^|]+)\|([^|]*)\|", re.MULTILINE)


class IndexedSection(Struct, frozen=True, dict=True):
    """A section of the manual in the search index, with the word stems of its title, heading, keywords and text."""

    path: str
    anchor: str
    title: str
    """The title of the page, and the heading."""
    begins_page: bool
    markdown: str
    weight: float
    names: Mapping[str, int]
    """The keys, functions, commands and codes that it defines, in lower case, each with its rank. The rank is
    `IN_HEADING`, 2 in a table of a general page, or 1 in a table of one adapter, format or step."""
    title_stems: str
    summary_stems: str
    """The line on this page in the index of its folder, and the names."""
    heading_stems: str
    keyword_stems: str
    text_stems: str

    @cached_property
    def all_stems(self) -> str:
        return self.title_stems + self.summary_stems + self.heading_stems + self.keyword_stems + self.text_stems


class Index(Struct, frozen=True):
    """The search index of the manual: all its sections, and the synonyms from the glossary."""

    entries: list[IndexedSection]
    synonyms: Mapping[str, list[str]]
    """The stems of a usual word or phrase, and those of the manual's words for it."""


@cache
def build_index(manual: Path) -> Index:
    """Builds the search index from all pages of the manual. This is quick enough for a command, so no index is stored
    that could become stale.
    """
    pages = {path.relative_to(manual).as_posix(): path.read_text("utf-8") for path in sorted(manual.rglob("*.md"))}
    summaries = {
        posixpath.join(posixpath.dirname(path), target): label + strip_markup(rest)
        for path in pages
        if path.endswith(INDEX)
        for label, target, rest in _LISTED_PAGE.findall(pages[path])
    }
    keywords = tomllib.loads(KEYWORDS.read_text("utf-8"))
    entries: list[IndexedSection] = []
    for path, text in pages.items():
        entries += _list_entries(path, text, summary=summaries.get(path, ""), keywords=keywords.get(path, {}))
    return Index(entries, read_synonyms(pages.get(GLOSSARY, "")))


def read_synonyms(glossary: str) -> dict[str, list[str]]:
    """Reads the synonyms from the glossary. Each word of a row maps to the words of the row's first column."""
    synonyms: dict[str, list[str]] = {}
    for first, second in _GLOSSARY_ROW.findall(glossary):
        ours = _list_phrases(_REMARK.sub("", first))
        for phrase in ours + _list_phrases(second):
            known = synonyms.setdefault(phrase, [])
            known += [word for word in ours if word != phrase and word not in known]
    return {phrase: words for phrase, words in synonyms.items() if words}


def _list_phrases(cell: str) -> list[str]:
    return [stems for phrase in cell.lower().split(",") if (stems := join_stems(phrase).strip())]


def _list_entries(path: str, markdown: str, summary: str, keywords: Mapping[str, str]) -> Iterator[IndexedSection]:
    sections = split_sections(markdown)
    page = sections[0].title
    title_stems = join_stems(page)
    summary_stems = join_stems(summary)
    for section in sections:
        names = _find_names(path, section) if path.startswith("reference/") else {}
        yield IndexedSection(
            path=path,
            anchor=section.anchor,
            title=f"{page} › {section.title}" if section.level > 1 else page,
            begins_page=section.level == 1,
            markdown=section.markdown,
            weight=next(weight for pattern, weight in WEIGHTS if re.search(pattern, f"{path}#{section.anchor}")),
            names=names,
            title_stems=title_stems,
            summary_stems=summary_stems + join_stems(" ".join(names)),
            heading_stems=join_stems(section.title),
            keyword_stems=join_stems(keywords.get(section.anchor if section.level > 1 else "top", "")),
            text_stems=join_stems(strip_markup(section.markdown)),
        )


def _find_names(path: str, section: ManualSection) -> dict[str, int]:
    """Returns the keys, functions, commands and codes that a section of the reference defines, each with its rank."""
    cells = " ".join(_FIRST_CELL.findall(section.markdown))
    functions = _FUNCTION.findall(section.markdown.partition("\n|")[2] if path == FUNCTIONS else cells)
    in_heading = [*_NAME.findall(section.heading), *map("".join, _COMMAND_CODE_OR_CLASS.findall(section.title))]
    names = dict.fromkeys(_NAME.findall(cells) + functions, 2 if path.count("/") == 1 else 1)
    names |= dict.fromkeys(in_heading, IN_HEADING)
    return {name.strip().lower(): rank for name, rank in names.items()}
