"""`esb docs`: shows the manual in the terminal."""

from __future__ import annotations

import difflib
import re
import sys
from collections import Counter, defaultdict
from pathlib import Path
from typing import Final

import click

from esb.cli.output import CommandError
from esb.cli.terminal import print_text
from esb.config.tools.error_pages import MANUAL, read_error_page

_INDEX: Final = "README.md"
_REFERENCE: Final = MANUAL / "reference"
_LINK: Final = re.compile(r"!?\[([^\[\]]*)\]\(([^)#:\s]*)(?:#[^)]*)?\)")
"""A link within the manual: its label and its path."""
_HEADING: Final = re.compile(r"#+ (?:esb ([a-z -]+)|(?:Step |Login )?`\[*(\w+))")
"""The name in a heading such as "esb dead show ID", "Step `map`" or "`[retry.NAME]`"."""
_HTML: Final = re.compile(r'^<!--.*-->\n+|<a id="[^"]*"></a>\n?', re.MULTILINE)


@click.command(epilog="Example: esb docs; esb docs troubleshooting; esb docs sftp; esb docs E203")
@click.argument("words", metavar="[TOPIC or CODE]", nargs=-1)
def docs(words: tuple[str, ...]) -> None:
    """Show a page of the manual, or list the topics.

    A topic is also an error code, a command, a section of the configuration, or the name of a source, target, step or
    format."""
    name = "-".join(words).lower().replace(" ", "-")
    text = find_text(name) if name else format_topics()
    if text is None:
        raise CommandError(f'no topic "{" ".join(words)}"; {format_suggestions(name)}', 2)
    if sys.stdout.isatty():
        click.echo_via_pager(text)
    else:
        print_text(text)


def find_text(name: str) -> str | None:
    """The page of a code, topic or component, or else the sections of the reference with this name."""
    if text := format_error_page(name):
        return text
    if page := list_topics().get(name) or list_components().get(name):
        return format_page(page.read_text("utf-8"), page.parent)
    text = list_sections().get(name)
    related = ", ".join(f"esb docs {topic}" for topic in list_topics() if f"-{name}-" in f"-{topic}-")
    return text and text.rstrip() + (f"\n\nSee also: {related}" if related else "")


def format_error_page(code: str) -> str | None:
    """The page of an error code for the terminal; None when there is none."""
    text = read_error_page(code.upper())
    return text and format_page(text, _REFERENCE / "errors")


def format_page(text: str, folder: Path) -> str:
    """Markdown for the terminal: a link to another page becomes the command that shows it."""

    def format_link(link: re.Match[str]) -> str:
        target = (folder / link[2]).resolve()
        is_page = target.suffix == ".md" and target.is_relative_to(MANUAL.resolve())
        return f"{link[1]} (esb docs {topic_name(target)})" if is_page else link[1]

    return _LINK.sub(format_link, _HTML.sub("", text)).rstrip()


def topic_name(page: Path) -> str:
    """The name of the file, or of the folder for its index."""
    return page.parent.name if page.name == _INDEX else page.stem


def list_topics() -> dict[str, Path]:
    """The pages by topic, without the error pages. The index of a folder comes before its pages."""
    pages = [page for page in MANUAL.glob("*/**/*.md") if page.parent.name != "errors"]
    parts = [Path(path).parent.name for _, path in _LINK.findall((MANUAL / _INDEX).read_text("utf-8"))]
    pages.sort(
        key=lambda page: (parts.index(page.relative_to(MANUAL).parts[0]), page.parent, page.name != _INDEX, page)
    )
    return {topic_name(page): page for page in pages}


def list_components() -> dict[str, Path]:
    """The pages of sources, targets, formats and steps by name. Their index links to them as [`NAME`](PAGE). A step
    that shares its page is one of the sections."""
    return {
        link[1].strip("`"): index.parent / link[2]
        for index in _REFERENCE.glob(f"*/{_INDEX}")
        for link in _LINK.finditer(index.read_text("utf-8"))
        if link[1].startswith("`") and "#step-" not in link[0]
    }


def list_sections() -> dict[str, str]:
    """The text on each command, step, login and `[section]` of the configuration. A command without a section of its
    own has the one of its group."""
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
    lines = ["esb docs TOPIC shows a page. Error codes, commands, steps and adapters are topics too."]
    for name, page in list_topics().items():
        title = _headings(page)[0]
        lines.append(f"\n{name:<32}{title}" if page.name == _INDEX else f"  {name:<30}{title}")
    return "\n".join(lines)


def format_suggestions(name: str) -> str:
    """The topics whose name or a heading contains the name, and the pages that mention it most. A name that no page
    mentions is taken for a typing error."""
    topics = list_topics()
    found = [key for key, page in topics.items() if name in "-".join([key, *_headings(page)]).lower().replace(" ", "-")]
    counts = Counter(
        {key: "-".join(page.read_text("utf-8").lower().split()).count(name) for key, page in topics.items()}
    )
    pages = [f"\n  {key:<30}{_headings(topics[key])[0]}" for key, count in counts.most_common(10) if count]
    if not pages:
        found += difflib.get_close_matches(name, {*topics, *list_components(), *list_sections()}, cutoff=0.7)
    similar = ", ".join(list(dict.fromkeys(found))[:5])
    hint = f"did you mean {similar}? " if similar else ""
    return hint + ("these topics mention it most:" + "".join(pages) if pages else "esb docs lists the topics")


def _headings(page: Path) -> list[str]:
    return re.findall(r"^##? (.+)", page.read_text("utf-8"), re.MULTILINE)
