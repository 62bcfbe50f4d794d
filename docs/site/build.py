"""Builds the manual as a static site: `make site`. Fails on a dead link or anchor.

usage: build.py MANUAL OUTPUT   (the site is then in OUTPUT/html)"""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator
from itertools import groupby
from pathlib import Path
from typing import Final

import msgspec
import tomlkit

from esb.manual import search, stems
from esb.manual.index import IN_HEADING, Index, build_index
from esb.manual.sections import INDEX, plain_text

HERE: Final = Path(__file__).parent
LINK: Final = re.compile(r"(?<=\]\()[^)#:\s]+(?=[#)])")
"""The path in a link to a local file."""
CODE: Final = re.compile(r"`[^`\n]+`")
SEARCH_PAGE: Final = """---
hide: [navigation, toc]
---
# Search

<p id="found" role="status"></p>
<div id="hits"></div>
<script src="search-index.js"></script>
"""
Navigation = list["str | dict[str, Navigation]"]


def title(page: Path) -> str:
    """The first heading of a page."""
    return str(re.findall(r"^# (.+)", page.read_text("utf-8"), re.MULTILINE)[0])


def linked_files(page: Path) -> list[Path]:
    """The local files that a page links to, each once, in the order of the page."""
    return list(dict.fromkeys((page.parent / path).resolve() for path in LINK.findall(page.read_text("utf-8"))))


def navigation(folder: Path, manual: Path) -> Navigation:
    """The pages and subfolders of a folder, in the order of its index. The error pages have no index in their folder,
    which keeps 400 entries out of every page."""
    entries: Navigation = [str((folder / INDEX).relative_to(manual))]
    for page in linked_files(folder / INDEX):
        if page.parent == folder and page.suffix == ".md":
            entries.append(str(page.relative_to(manual)))
        elif page.name == INDEX and page.parent.parent == folder:
            entries.append({title(page): navigation(page.parent, manual)})
    return entries


def site_path(file: Path, manual: Path) -> Path:
    """The place of a file in the site. Files outside the manual, such as the changelog, go into `repository/`."""
    if file.is_relative_to(manual):
        return file.relative_to(manual)
    return "repository" / file.relative_to(manual.parent)


def is_in_table(found: re.Match[str]) -> bool:
    """Whether the match lies in a row of a table."""
    return found.string[found.string.rfind("\n", 0, found.start()) + 1] == "|"


def page_text(page: Path, manual: Path) -> str:
    """The text of a page, with links that lead to the places in the site."""

    def relocate(link: re.Match[str]) -> str:
        target = site_path((page.parent / link[0]).resolve(), manual)
        return os.path.relpath(target, site_path(page, manual).parent)

    text = LINK.sub(relocate, page.read_text("utf-8"))
    # In a table GitHub needs a backslash before a "|" in code. The generator would show it.
    text = CODE.sub(lambda code: code[0].replace("\\|", "|") if is_in_table(code) else code[0], text)
    if page == manual / "reference" / "error-codes.md":
        codes = sorted((page.parent / "errors").glob("*.md"))
        text += "\n## All codes\n\n" + "".join(f"- [{title(code)}](errors/{code.name})\n" for code in codes)
    return text


def copy_pages(manual: Path, pages: Path) -> None:
    """Copies the manual and every file that it links to. Ends the program at a link to a missing file."""
    files = sorted(manual.rglob("*.md"))
    for file in files:  # the list grows in the loop
        copy = pages / site_path(file, manual)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if file.suffix != ".md":
            shutil.copy(file, copy)
            continue
        for target in linked_files(file):
            if not target.is_file():
                sys.exit(f"{file}: dead link: {target} is not a file")
            if target not in files:
                files.append(target)
        copy.write_text(page_text(file, manual), "utf-8")


def list_addresses(index: Index, site: Path) -> Iterator[str]:
    """The address of each section in the built site. The generator has its own rules for anchors."""
    for path, sections in groupby(index.entries, key=lambda entry: entry.path):
        page = path.replace(INDEX, "index.md").removesuffix(".md") + ".html"
        anchors = re.findall(r'<h\d id="(?!all-codes")([^"]+)">(?=.*headerlink)', (site / page).read_text("utf-8"))
        if len(anchors) != len(list(sections)):
            sys.exit(f"{path}: the site and the search find different headings")
        yield from (f"{page}#{anchor}" for anchor in anchors)


def write_search_index(index: Index, addresses: Iterable[str], site: Path) -> None:
    """Writes the data of search.js. It is a script, because a page in a folder may not fetch a file."""
    entries = [msgspec.structs.asdict(entry) for entry in index.entries]
    for entry, address in zip(entries, addresses, strict=True):
        entry.update(text=plain_text(entry.pop("markdown")), address=address)
    shared = {
        "entries": entries,
        "synonyms": index.synonyms,
        "ranking": search.RANKING,
        "around_name": search.AROUND_NAME,
        "name_among_words": search.NAME_AMONG_WORDS,
        "in_heading": IN_HEADING,
        "sentence_end": search.SENTENCE_END,
        "stop_words": sorted(stems.STOP_WORDS),
        "irregular": stems.IRREGULAR,
        "suffix_rules": stems.SUFFIX_RULES,
    }
    (site / "search-index.js").write_bytes(b"const MANUAL = %b;\n" % msgspec.json.encode(shared))


def main(manual: Path, output: Path) -> int:
    shutil.rmtree(output, ignore_errors=True)
    copy_pages(manual, output / "pages")
    (output / "pages" / "assets").mkdir()
    for name in ("search.js", "site.css"):
        shutil.copy(HERE / name, output / "pages" / "assets")
    (output / "pages" / "search.md").write_text(SEARCH_PAGE, "utf-8")
    settings = tomlkit.parse((HERE / "zensical.toml").read_text("utf-8")).unwrap()
    settings["project"]["nav"] = navigation(manual, manual)
    (output / "zensical.toml").write_text(tomlkit.dumps(settings), "utf-8")
    code = subprocess.call([sys.executable, "-m", "zensical", "build", "--strict"], cwd=output)
    if code == 0:
        index = build_index(manual)
        write_search_index(index, list_addresses(index, output / "html"), output / "html")
        print(f"Open {output / 'html' / 'index.html'}")
    return code


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]).resolve(), Path(sys.argv[2])))
