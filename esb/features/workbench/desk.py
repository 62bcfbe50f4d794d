"""The work on the files of one configuration, with or without a bus: opens a route, has its text tried, and prepares a
change. No text of the editor is loaded in this process before it is saved."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct

from esb.admin.request_parsing import BadRequest, DraftOutdated, check_name
from esb.config.sections.files.config_files import QUERY_RESULT_SUFFIX
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER
from esb.config.stored_tables import version_of
from esb.config.toml import syntax
from esb.config.toml.structs import NAME_PATTERN
from esb.features.drafts.checking import with_line_ends
from esb.features.drafts.editing import MAX_TEXT_CHARS
from esb.features.workbench.excerpt import (
    TomlSection,
    choose_route,
    choose_sections,
    cut_excerpt,
    list_routes,
    merge_excerpt,
    split_sections,
)
from esb.features.workbench.process import TrialProcess, TrialStopped
from esb.features.workbench.requests import (
    FolderTable,
    OpenedWork,
    OpenRequest,
    SaveRequest,
    Suggested,
    SuggestRequest,
    TestRun,
    Tried,
    Varied,
    WorkRequest,
)
from esb.features.workbench.stand_ins import StandIn
from esb.features.workbench.trial.job import MAX_SAMPLE_BYTES, Action

MAX_TABLE_BYTES: Final = 50_000
"""A larger table is not edited here."""
_TABLE_NAME: Final = re.compile(r"\w[\w.-]{0,80}\.csv")
_WORK_FIELDS: Final = ("route", "file", "sections", "text", "tables", "samples", "schemas", "part", "is_input", "focus")
MAX_SPARE_BYTES: Final = 1_000_000
"""The page gets the rows of unused tables up to this size in all."""
_HEAD_BYTES: Final = 4096
_HEAD: Final = re.compile(r"(?:[\s,;|]*[\r\n]|sep=.[\r\n])*[^\r\n]*")
_CSV_OPTION: Final = re.compile(r"""^\s*csv\s*=\s*["']([^"'\n]+)""", re.MULTILINE)


class FileText(Struct, frozen=True):
    """The text of a configuration file in three forms: as it is written, in the editor, and in the trial process.

    In a bus, the last two have marks in place of hidden values.
    """

    on_disk: str
    shown: str
    tried: str
    stand_ins: Sequence[StandIn] = ()


class FileEdit(Struct, frozen=True):
    """A prepared change of the configuration: `text` replaces `base` in `file`. `files` are its tables and tests."""

    route: str
    file: str
    base: str
    text: str
    files: dict[str, bytes]


class Desk:
    """The back end of the workbench, the editor for maps in the browser.

    It opens, tries and prepares the edits for one configuration, with or without a bus. `read_texts` returns the files
    by their names, the main file first. In a bus the rules of drafts hold, and existing tables are edited on their own
    pages. `snapshot_folder` has the contracts, stylesheets and lookups, unless they are those on disk.
    """

    def __init__(
        self,
        file: Path,
        process: TrialProcess,
        read_texts: Callable[[], Awaitable[Mapping[str, FileText]]],
        *,
        is_in_bus: bool,
        snapshot_folder: Path | None = None,
    ) -> None:
        self._file = file.absolute()
        self._process = process
        self._read_texts = read_texts
        self._is_in_bus = is_in_bus
        self._snapshot_folder = snapshot_folder

    async def open(self, request: OpenRequest) -> OpenedWork:
        """Returns a route's sections, tables and test samples for the editor. A new route has none.

        Raises BadRequest and UnknownName.
        """
        texts = await self._read_texts()
        route = request.get("route", "")
        if route and not NAME_PATTERN.fullmatch(route):
            raise BadRequest("the name of a route has a-z 0-9 _ -, at most 48, and begins with a-z or 0-9")
        work = await asyncio.to_thread(self._cut, texts, route, request.get("file") or "")
        if route in work["routes"] and not request.get("withhold"):
            work["samples"] = await self._run("tests", texts, {"route": route, "file": work["file"]})
        return work

    def _cut(self, texts: Mapping[str, FileText], route: str, file: str) -> OpenedWork:
        shown = {name: item.shown for name, item in texts.items()}
        own = (item for text in shown.values() for item in split_sections(text) if item.key == f"route.{route}")
        cells = (cell for item in own for text in self._read_tables(item.names).values() for cell in _list_words(text))
        chosen = choose_sections(shown, route, cells)
        file = check_name("file", file or next(iter(chosen or texts)), texts)
        used = [item for name in chosen for item in split_sections(shown[name]) if item.key in chosen[name]]
        lookups = [item for item in used if item.kind == "lookup"]
        names = [
            name for item in lookups for name in item.names if (self._file.parent / LOOKUPS_FOLDER / name).is_file()
        ]
        plain = [name for item in lookups if "encoding" not in item.text for name in item.names]
        tables = {} if self._is_in_bus else self._read_tables(plain, MAX_TABLE_BYTES)
        versions = {name: version_of(text.encode()) for name, text in {file: texts[file].on_disk, **tables}.items()}
        sections = [item for text in shown.values() for item in split_sections(text)]
        outside = (item for item in sections if item.key not in chosen.get(file, []))
        return {
            "route": route,
            "routes": list_routes(shown),
            "file": file,
            "files": list(chosen),
            "sections": chosen.get(file, []),
            "text": cut_excerpt(shown[file], chosen.get(file, [])),
            "versions": versions,
            "tables": tables,
            "other_tables": sorted(set(names) - tables.keys()),
            "samples": [],
            "folder_tables": self._list_folder_tables(sections),
            "other_lookups": list_lookup_files(outside),
            "drafts": [],
            "max_sample_bytes": MAX_SAMPLE_BYTES,
        }

    def _list_folder_tables(self, sections: Iterable[TomlSection]) -> dict[str, FolderTable]:
        paths = sorted(path for path in (self._file.parent / LOOKUPS_FOLDER).glob("*.csv") if _is_table_name(path.name))
        lookups = (item for item in sections if item.kind == "lookup")
        encoded = {name for item in lookups if "encoding" in item.text for name in item.names}
        edited = () if self._is_in_bus else (path for path in paths if path.name not in encoded)
        return describe_tables(paths, self._read_tables(select_within_limit(edited, MAX_TABLE_BYTES)))

    def _read_tables(self, names: Iterable[str], most_bytes: int = MAX_TEXT_CHARS) -> dict[str, str]:
        """Reads these CSV files of the folder `lookups`. Leaves out files that are too large or not UTF-8."""
        tables = {}
        for name in filter(_is_table_name, sorted(names)):
            with suppress(OSError, UnicodeError):
                path = self._file.parent / LOOKUPS_FOLDER / name
                if path.stat().st_size <= most_bytes:
                    tables[name] = path.read_bytes().decode("utf-8-sig")
        return tables

    async def try_work(self, request: WorkRequest) -> Tried:
        """Tries the editor's text on its first sample in the trial process. Raises BadRequest and TrialStopped."""
        tried: Tried = await self._run("try", await self._read_texts(), request)
        return tried

    async def suggest(self, request: SuggestRequest) -> Suggested:
        """Has the trial process suggest maps for the samples or schemas. Raises BadRequest and TrialStopped."""
        suggested: Suggested = await self._run("suggest", await self._read_texts(), request)
        return suggested

    async def vary(self, request: WorkRequest) -> Varied:
        """Tests the edited route with variants of the samples that their schema allows, and returns the refused ones.

        Raises BadRequest and TrialStopped.
        """
        varied: Varied = await self._run("vary", await self._read_texts(), request)
        return varied

    async def run_tests(self, request: WorkRequest) -> TestRun:
        """Runs the tests of the route with this text. Tests that cannot run do not hinder saving."""
        try:
            run: TestRun = await self._run("test", await self._read_texts(), {**request, "samples": []})
        except (BadRequest, TrialStopped) as error:
            return {"failing": [], "problem": str(error)}
        return run

    async def prepare_change(self, request: SaveRequest) -> FileEdit:
        """Merges the editor's text into its file, and collects its tables and new tests. Writes nothing.

        Raises DraftOutdated if a file has changed since it was opened, and ConfigError and BadRequest.
        """
        texts = await self._read_texts()
        file = request["file"]
        _check_work(request, texts)
        _check_version(request, file, texts[file].on_disk)
        route, text = await asyncio.to_thread(_merge, request, texts[file].shown)
        whole = (text, *(item.shown for name, item in texts.items() if name != file))
        named = {name for one in whole for section in split_sections(one) for name in section.names}
        tables = {name: rows for name, rows in request.get("tables", {}).items() if name in named}
        if not self._is_in_bus:
            self._check_tables(request, tables)
        written = await self._run("keep", texts, request) if request.get("samples") else {}
        tests = msgspec.convert(written, dict[str, bytes])
        if self._is_in_bus and tests and text == texts[file].shown:
            text = _name_tests(text, route, tests)
        files = {f"{LOOKUPS_FOLDER}/{name}": rows.encode() for name, rows in tables.items()}
        return FileEdit(route, file, texts[file].on_disk, text, files | tests)

    def _check_tables(self, request: SaveRequest, names: Iterable[str]) -> None:
        """Raises DraftOutdated if saving would replace a table that was not opened, or has changed since."""
        for name in (name for name in names if (self._file.parent / LOOKUPS_FOLDER / name).exists()):
            if name not in request["versions"]:
                raise DraftOutdated(f"{LOOKUPS_FOLDER}/{name} already exists. Give the new table another name")
            _check_version(request, name, self._read_tables([name]).get(name))

    async def _run(self, action: Action, texts: Mapping[str, FileText], request: Mapping[str, Any]) -> Any:
        _check_work(request, texts)
        job = {
            "action": action,
            "main_file": str(self._file),
            "is_guarded": self._is_in_bus,
            "snapshot_folder": str(self._snapshot_folder or ""),
            "texts": {name: item.tried for name, item in texts.items()},
            "stand_ins": [one for item in texts.values() for one in item.stand_ins],
            "work": {name: request[name] for name in _WORK_FIELDS if name in request},
        }
        process = self._process.second if action == "vary" else self._process
        answer = msgspec.json.decode(await process.run(msgspec.json.encode(job)))
        if "refusal" in answer:
            raise BadRequest(answer["refusal"])
        return answer["result"]


def _list_words(table: str) -> list[str]:
    """Returns all words in a table's text. In a routing table they can be the names of maps and targets."""
    return re.findall(r"[\w-]+", table)


def _is_table_name(name: str) -> bool:
    return _TABLE_NAME.fullmatch(name) is not None and not name.endswith(QUERY_RESULT_SUFFIX)


def _check_work(request: Mapping[str, Any], texts: Mapping[str, FileText]) -> None:
    check_name("file", request["file"], texts)
    tables = request.get("tables", {})
    if len(request.get("text", "")) + sum(map(len, tables.values())) > MAX_TEXT_CHARS:
        raise BadRequest(f"the text and its tables have more than {MAX_TEXT_CHARS:,} characters")
    for name in (name for name in tables if not _is_table_name(name)):
        raise BadRequest(f"{name!r:.60} cannot be a table: its name has letters, digits, _ - . and ends with .csv")


def _check_version(request: SaveRequest, name: str, text: str | None) -> None:
    if text is None or request["versions"].get(name) != version_of(text.encode()):
        raise DraftOutdated(f"{name} has changed on disk, and is not overwritten. Reload the page")


def _name_tests(text: str, route: str, files: Iterable[str]) -> str:
    """Adds a comment that names the new test files above the route's section.

    Tests are no part of a plan, so a draft that changes nothing else could be neither approved nor applied.
    """
    comment = with_line_ends("".join(f"# Tested in {name}\n" for name in files if name.endswith(".toml")), text)
    sections = split_sections(text)
    at = next((at for at, item in enumerate(sections) if item.key == f"route.{route}"), len(sections) - 1)
    return "".join(comment * (index == at) + item.text for index, item in enumerate(sections))


def _merge(request: SaveRequest, text: str) -> tuple[str, str]:
    """Puts the edited sections back into the file's text. Returns the route's name and the whole text.

    Raises ConfigError if the excerpt is not TOML. Raises BadRequest if it has a section that the file has outside the
    excerpt, because the next save would replace that section.
    """
    excerpt = request["text"]
    syntax.parse(excerpt, "the text")
    outside = {item.key for item in split_sections(text) if item.key}.difference(request["sections"])
    for key in (item.key for item in split_sections(excerpt) if item.key in outside):
        header = f"[[{key}]]" if f"[[{key}]]" in text else f"[{key}]"
        raise BadRequest(f"{request['file']} already has {header}, which is not shown here. Edit it in the file")
    route = choose_route(request["route"], excerpt)
    return route, merge_excerpt(text, request["sections"], with_line_ends(excerpt, text))


def list_lookup_files(sections: Iterable[TomlSection]) -> dict[str, str]:
    """The CSV file of each lookup; "" for a lookup without one."""
    lookups = (item for item in sections if item.kind == "lookup" and item.name)
    files: dict[str, str] = {}
    for item in lookups:
        files[item.name] = found[1] if (found := _CSV_OPTION.search(item.text)) else files.get(item.name, "")
    return files


def select_within_limit(paths: Iterable[Path], most_bytes: int) -> Iterator[str]:
    """Yields the names of the files of at most `most_bytes`, as far as their sum fits `MAX_SPARE_BYTES`."""
    left = MAX_SPARE_BYTES
    for path in paths:
        with suppress(OSError):
            if (size := path.stat().st_size) <= min(most_bytes, left):
                left -= size
                yield path.name


def describe_tables(paths: Iterable[Path], texts: Mapping[str, str]) -> dict[str, FolderTable]:
    """Describes each CSV file by its header. A file that is in `texts` also gets its text and version."""
    tables: dict[str, FolderTable] = {}
    for path in paths:
        with suppress(OSError), path.open("rb") as file:
            head = _HEAD.match(file.read(_HEAD_BYTES).decode("utf-8-sig", "replace"))
            tables[path.name] = {"head": head[0] if head else ""}
            if (text := texts.get(path.name)) is not None:
                tables[path.name] |= {"text": text, "version": version_of(text.encode())}
    return tables
