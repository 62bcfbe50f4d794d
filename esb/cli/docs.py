"""`esb docs`: shows and searches the manual in the terminal."""

import difflib
import os
import re
import sys
from collections import defaultdict
from functools import cache
from itertools import dropwhile, takewhile
from pathlib import Path
from typing import Final

import click

from esb.cli.output import CommandError
from esb.cli.terminal import print_text
from esb.config.tools.error_pages import MANUAL, read_error_page
from esb.manual.index import build_index
from esb.manual.search import RANKING, Hit, search_manual
from esb.manual.sections import CONDITION, INDEX, resolve_anchor, split_sections

MAX_HITS: Final = 6
_REFERENCE: Final = MANUAL / "reference"
_LINK: Final = re.compile(r"!?\[([^\[\]]*)\]\(([^)#:\s]*)(?:#[^)]*)?\)")
"""A link within the manual: its label and its path."""
_HEADING: Final = re.compile(r"#+ (?:esb ([a-z -]+)|(?:Step |Login )?`\[*(\w+))")
"""The name in a heading such as "esb held show ID", "Step `map`" or "`[retry.NAME]`"."""
_HTML: Final = re.compile(r'^<!--.*-->\n+|<a id="[^"]*"></a>\n?', re.MULTILINE)


@click.command(epilog="Example: esb docs; esb docs troubleshooting; esb docs E203; esb docs resend a message")
@click.argument("words", metavar="[TOPIC or WORDS]", nargs=-1)
@click.option("--search", is_flag=True, help="Search even if the words are a topic.")
def docs(words: tuple[str, ...], search: bool) -> None:
    """Show a page of the manual, search the manual, or list the topics.

    A topic is also an error code, a command, a section of the configuration, or the name of a source, target, step or
    format. For other words esb lists the best pages, each with its section and a line from it."""
    typed = " ".join(words)
    name = typed.lower().replace(" ", "-")
    text = format_topics() if not name else None if search else find_text(name)
    if text is None:
        print_text(format_hits(typed, name))
    elif sys.stdout.isatty():
        click.echo_via_pager(text)
    else:
        print_text(text)


def find_text(name: str) -> str | None:
    """The page of a code, topic or component, or else the sections of the reference with this name."""
    if text := format_error_page(name):
        return text
    if "#" in name:
        return find_section(*name.split("#", 1))
    if page := list_topics().get(name) or list_components().get(name):
        return format_page(page.read_text("utf-8"), page.parent)
    text = list_sections().get(name)
    related = "".join(f"esb docs {topic}, " for topic in list_topics() if f"-{name}-" in f"-{topic}-")
    return text and f"{text.rstrip()}\n\nSee also: {related}esb docs --search {name.replace('-', ' ')}"


def find_section(topic: str, anchor: str) -> str | None:
    """A section of a page with its subsections."""
    page = MANUAL / INDEX if topic == MANUAL.name else list_topics().get(topic)
    if page is None:
        return None
    sections = split_sections(page.read_text("utf-8"))
    current = resolve_anchor(sections, anchor)
    rest = list(dropwhile(lambda section: section.anchor != current, sections))
    shown = [*rest[:1], *takewhile(lambda section: section.level > rest[0].level, rest[1:])]
    text = "\n".join(f"{'#' * section.level} {section.heading}{section.markdown}" for section in shown)
    return f"{format_page(text, page.parent)}\n\nThe whole page: esb docs {topic}" if shown else None


def format_error_page(code: str) -> str | None:
    """The page of an error code for the terminal; None when there is none."""
    text = read_error_page(code.upper())
    return text and format_page(text, _REFERENCE / "errors")


def format_page(text: str, folder: Path) -> str:
    """Markdown for the terminal: a link to another page becomes the command that shows it."""

    def format_link(link: re.Match[str]) -> str:
        target = Path(os.path.normpath(folder / link[2]))
        is_page = target.suffix == ".md" and target.is_relative_to(MANUAL)
        return f"{link[1]} (esb docs {topic_name(target)})" if is_page else link[1]

    return _LINK.sub(format_link, _HTML.sub("", CONDITION.sub("", text))).rstrip()


def topic_name(page: Path) -> str:
    """The name of the file, or of the folder for its index."""
    return page.parent.name if page.name == INDEX else page.stem


@cache
def list_topics() -> dict[str, Path]:
    """The pages by topic, without the error pages. The index of a folder comes before its pages."""
    pages = [page for page in MANUAL.glob("*/**/*.md") if page.parent.name != "errors"]
    parts = [Path(path).parent.name for _, path in _LINK.findall((MANUAL / INDEX).read_text("utf-8"))]
    pages.sort(key=lambda page: (parts.index(page.relative_to(MANUAL).parts[0]), page.parent, page.name != INDEX, page))
    return {topic_name(page): page for page in pages}


def list_components() -> dict[str, Path]:
    """The pages of sources, targets, formats and steps by name. Their index links to them as [`NAME`](PAGE). A step
    that shares its page is one of the sections."""
    return {
        link[1].strip("`"): index.parent / link[2]
        for index in _REFERENCE.glob(f"*/{INDEX}")
        for link in _LINK.finditer(index.read_text("utf-8"))
        if link[1].startswith("`") and "#step-" not in link[0]
    }


def list_sections() -> dict[str, str]:
    """Returns the text of the reference for each command, step, login and `[section]` of the configuration, by name.

    A command without its own section gets the section of its group.
    """
    texts = re.split(r"^(?=##+ )", format_page((_REFERENCE / "commands.md").read_text("utf-8"), _REFERENCE), flags=re.M)
    for page in list_topics().values():
        if "<!-- keys:" in (text := page.read_text("utf-8")):
            texts += re.split(r"^(?=## )", format_page(text, page.parent) + "\n\n", flags=re.MULTILINE)
    groups: dict[str, str] = {}
    sections: dict[str, str] = defaultdict(str)
    for text in texts:
        groups |= dict.fromkeys(re.findall(r"^\| `esb (\w+)` \|", text, re.MULTILINE), text)
        if heading := _HEADING.match(text):
            sections[(heading[1] or heading[2]).strip().replace(" ", "-")] += text
    return groups | sections


def format_topics() -> str:
    """One line for each topic, with the title of its page."""
    lines = ["esb docs TOPIC shows a page, esb docs WORDS searches. Error codes, commands and adapters are topics too."]
    for name, page in list_topics().items():
        title = split_sections(page.read_text("utf-8"))[0].title
        lines.append(f"\n{name:<32}{title}" if page.name == INDEX else f"  {name:<30}{title}")
    return "\n".join(lines)


def format_hits(typed: str, name: str) -> str:
    """Searches the manual, and lists the best pages, each with the command that shows its section. Raises
    `CommandError` if there is none.
    """
    if len(typed.split()) > RANKING.max_words:
        raise CommandError(f"a search in the manual has at most {RANKING.max_words} words", 2)
    if hits := search_manual(build_index(MANUAL), typed, MAX_HITS):
        return "\n\n".join(map(_format_hit, hits))
    similar = difflib.get_close_matches(name, {*list_topics(), *list_components(), *list_sections()}, cutoff=0.7)
    hint = f"did you mean {', '.join(similar)}? " if similar else ""
    raise CommandError(f'no topic "{typed}", and no page has such a word. Hint: {hint}esb docs lists the topics', 2)


def _format_hit(hit: Hit) -> str:
    entry = hit.entry
    is_whole_topic = entry.begins_page and entry.path != INDEX
    place = topic_name(MANUAL / entry.path) + ("" if is_whole_topic else f"#{entry.anchor}")
    return "\n  ".join(filter(None, (entry.title, hit.line, f"esb docs {place}")))
