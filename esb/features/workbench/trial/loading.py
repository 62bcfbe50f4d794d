"""Loads the configuration with the text of the editor. A line of a map that has an error is left out, so that the other
lines still give their result and their errors."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.request_parsing import BadRequest
from esb.config.loader import load_with_problems
from esb.config.marks import OPEN_MARK
from esb.config.model import Config
from esb.config.saved_results import list_result_texts
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER
from esb.config.tables.database_lookup import freeze_rows
from esb.config.toml import syntax
from esb.config.toml.structs import NAME_PATTERN
from esb.config.toml.writer import format_value
from esb.errors import ConfigError, Problem, with_hint
from esb.features.drafts.text.guard import guard_draft
from esb.features.workbench.excerpt import EDITED_KINDS, choose_route, keep_sections, select_needed, split_sections
from esb.features.workbench.requests import Fault
from esb.features.workbench.stand_ins import fill_texts, select_real
from esb.features.workbench.trial.job import Job
from esb.message.masking import Mask
from esb.plugin.registry import Registry
from esb.redaction import HIDDEN

MAX_SYNTAX_ERRORS: Final = 20
UNMET: Final = "E375"
"""The code of a result that breaks its contract. The route can be tried all the same."""
_ENDS: Final = ("route", "target", "topic", "template")
_STAND_IN: Final = """
[route.{route}]
owner = "workbench"
from = {{ file = "in" }}
do = {steps}
to = ["{target}"]

[target.{target}]
file = "out"
"""
_MAX_ROUNDS: Final = 4
"""Leaving out a named value makes errors of its uses, and so on."""
_MAX_STATEMENT_LINES: Final = 50
_HEADER: Final = re.compile(r"\s*\[\[?\s*([\w-]+)[^=]*$")
_DEFINES_NAMES: Final = re.compile(r"""\beach\s*=|^\s*["']let\s|^\s*\[""")
_STATEMENT: Final = re.compile(r"\s*[^#\s]")
_MARK: Final = re.compile(r"""(["'](?:body|header|local)\b[^=\n]{0,200}=\s*)?"\*\*\*\d+["]""")
_HIDDEN_KEY: Final = re.compile(r"""([\w-]+)["']?\s*=[\s\[]*"\*\*\*\d""")


class LoadedWork(Struct, frozen=True):
    """The configuration loaded with the editor's text, and the faults found while loading.

    `config` is None when nothing can be tried, and `runs` says how much of the route it has. The excerpt `text` begins
    after line `offset` of `path`. With `lacks_values` the result may have `***` where the bus would have a hidden
    value.
    """

    config: Config | None
    faults: list[Fault]
    path: Path
    offset: int
    lacks_values: bool
    text: str
    runs: Literal["all", "steps", "read"] = "all"

    def describe(self, problem: Problem) -> Fault:
        """Converts a problem to a fault, with its line in the excerpt or in a table."""
        file = Path(problem.file or "")
        line = problem.line or 0
        is_own = file == self.path and line > self.offset
        is_table = file.parent.name == LOOKUPS_FOLDER
        is_shown = is_own and (self.runs == "all" or line - self.offset <= self.text.count("\n") + 1)
        text = with_hint(problem.message, problem.hint)
        return {
            "severity": problem.severity,
            "code": problem.code,
            "table": file.name if is_table else "",
            "line": line - self.offset if is_shown else line if is_table else 0,
            "place": f"{file.name}:{line}" if problem.file and not is_own else "",
            "count": 1,
            "cases": [{"problem": text, "item": "", "content": ""}],
        }


def encode_tables(tables: Mapping[str, str]) -> dict[str, bytes]:
    """Returns the CSV texts of these tables as bytes, by their paths in the folder of lookups."""
    return {f"{LOOKUPS_FOLDER}/{name}": text.encode() for name, text in tables.items()}


def load_work(job: Job, registry: Registry) -> LoadedWork:
    """Loads the configuration with the editor's text.

    It loads only the sections that the route needs, or all of them if that gives errors outside the excerpt.
    """
    needed = select_needed(job.texts, job.work.route, job.work.text)
    loaded = _ExcerptLoader(job, registry, needed).load()
    if loaded.config is None and any(item["severity"] == "error" and not item["line"] for item in loaded.faults):
        keys = {item.key for text in job.texts.values() for item in split_sections(text)}
        return _ExcerptLoader(job, registry, keys).load()
    return loaded


def load_steps(job: Job, registry: Registry, failed: LoadedWork) -> Iterator[LoadedWork]:
    """Yields simpler versions of a route that cannot run, so that a part of it can still be tried.

    The first has its steps between two folders. The second has only the steps up to its `read`.
    """
    needed = select_needed(job.texts, job.work.route, job.work.text)
    route = choose_route(job.work.route, job.work.text)
    sections = split_sections(job.work.text)
    try:
        values = syntax.parse("".join(item.text for item in sections if item.key == f"route.{route}"), "")
        steps: list[Any] = list(values["route"][route]["do"])
        target = next((one for one in values["route"][route].get("to", ()) if NAME_PATTERN.fullmatch(one)), "out")
    except ConfigError, LookupError, TypeError:
        return
    at = next((at for at, step in enumerate(steps) if isinstance(step, Mapping) and "read" in step), -1)
    tries: list[tuple[Literal["steps", "read"], list[Any], tuple[str, ...]]] = [
        ("steps", steps, _ENDS),
        ("read", steps[: at + 1], (*_ENDS, *EDITED_KINDS)),
    ]
    if not job.work.samples or at < 0:
        return
    for runs, kept, left_out in tries:
        text = keep_sections(job.work.text, {item.key for item in sections if item.kind not in left_out})
        text += _STAND_IN.format(route=route, steps=format_value(kept), target=target)
        keys = (key for key in needed if key.partition(".")[0] not in left_out)
        loaded = _ExcerptLoader(replace(job, work=replace(job.work, text=text)), registry, keys).load()
        yield replace(loaded, text=failed.text, runs=runs)


def load_with_tests(job: Job, registry: Registry) -> Config:
    """Loads the whole configuration with the editor's text, and its test files.

    Raises BadRequest with the first error.
    """
    keys = {item.key for text in job.texts.values() for item in split_sections(text)}
    config, problems = _ExcerptLoader(job, registry, keys).load_once(include_tests=True)
    relevant = (item for item in problems if config is None or item.place.startswith("test"))
    errors = [item for item in relevant if item.severity == "error"]
    if config is None or errors:
        raise BadRequest("; ".join(f"{Path(item.file or '').name}: {item.message}" for item in errors[:1]))
    return config


def load_query_results(job: Job, registry: Registry) -> dict[str, str]:
    """Returns the rows of the SQL lookups in the files on disk, as CSV texts by the names of their tables."""
    keys = {item.key for text in job.texts.values() for item in split_sections(text)}
    on_disk = replace(job, work=replace(job.work, text="", sections=[]))
    config, _ = _ExcerptLoader(on_disk, registry, keys).load_once()
    return {} if config is None else list_result_texts(config)


def _fill_marks(text: str) -> str:
    """Replaces the remaining placeholders of hidden values in a TOML text by `***`; in a map and in a `set` as an
    expression.
    """

    def fill(kind: str, mark: re.Match[str]) -> str:
        return (mark[1] or "") + """'"***"'""" if kind == "map" or mark[1] else '"***"'

    sections = split_sections(text) if '"***' in text else ()
    return "".join(_MARK.sub(partial(fill, item.kind), item.text) for item in sections) or text


def _uses_marks(texts: Iterable[str]) -> bool:
    """Whether a route's result may depend on a value that is hidden from the editor.

    That is so if a section that makes a body has a hidden value, or names a hidden variable.
    """
    sections = [item for text in texts for item in split_sections(text)]
    code = "".join(item.text for item in sections if item.kind in EDITED_KINDS)
    names = (name for item in sections if item.kind == "var" for name in _HIDDEN_KEY.findall(item.text))
    return _MARK.search(code) is not None or any(re.search(rf"\bvar\b\S*?\b{name}\b", code) for name in names)


def _hide_columns(config: Config) -> Config:
    """The configuration with `***` in the hidden columns of its lookups and decisions."""
    mask = Mask(config.hidden_fields)
    lookups = dict(config.lookups)
    decisions = dict(config.decisions)

    def hide(row: Mapping[str, Any]) -> dict[str, Any]:
        return {column: HIDDEN if mask.hides(column) else cell for column, cell in row.items()}

    for name, lookup in lookups.items():
        table = freeze_rows(lookup)
        if any(map(mask.hides, table.columns or [config.raw_values["lookup"][name].get("value", "")])):
            rows = {key: hide(row) if table.columns else HIDDEN for key, row in table.rows.items()}
            lookups[name] = replace(table, rows=rows)
    for name, item in decisions.items():
        decisions[name] = replace(item, rules=tuple(replace(rule, gives=hide(rule.gives)) for rule in item.rules))
    return replace(config, lookups=lookups, decisions=decisions)


class _ExcerptLoader:
    """Loads the sections `keys` together with the editor's text, and leaves out faulty lines of its maps."""

    def __init__(self, job: Job, registry: Registry, keys: Iterable[str]) -> None:
        self._job = job
        self._registry = registry
        self._main = Path(job.main_file)
        needed = frozenset(keys)
        name = job.work.file
        on_disk = {file: keep_sections(text, needed) for file, text in job.texts.items()}
        above = keep_sections(job.texts[name], needed.difference(job.work.sections))
        self._lacks_values = False
        self._real = select_real(self._main, registry, on_disk, job.stand_ins)
        self._on_disk = on_disk
        self._above = above + "\n"
        self._lines = job.work.text.split("\n")
        self._path = self._main.parent / name
        self._offset = self._above.count("\n")

    def load(self) -> LoadedWork:
        written = list(self._lines)
        problems = self._remove_syntax_errors()
        removed = [old for old, new in zip(written, self._lines, strict=True) if old != new]
        if any(not self._is_in_map(item) or _HEADER.match(written[self._index(item)]) for item in problems):
            return self._finish(None, problems)
        hides_names = any(map(_DEFINES_NAMES.search, removed))
        for round in range(_MAX_ROUNDS):
            config, found = self.load_once()
            errors = [item for item in found if item.severity == "error" and item.code != UNMET]
            if not round and not hides_names:
                shown = (item for item in found if item.code != OPEN_MARK)  # `describe_marks` has their remedies
                problems += [item for item in shown if item.severity == "error" or self._index(item) >= 0]
            if not errors:
                return self._finish(config, problems)
            if not all(map(self._is_in_map, errors)):
                break
            for item in errors:
                self._remove_statement(self._index(item))
        return self._finish(None, problems)

    def _finish(self, config: Config | None, problems: Sequence[Problem]) -> LoadedWork:
        loaded = LoadedWork(config, [], self._path, self._offset, self._lacks_values, self._job.work.text)
        unmet: dict[int, Fault] = {}
        for fault in map(loaded.describe, dict.fromkeys(problems)):
            first = unmet.setdefault(fault["line"], fault) if fault["code"] == UNMET else fault
            if first is not fault:
                first["cases"] += fault["cases"]
                first["count"] += 1
            else:
                loaded.faults.append(fault)
        return loaded

    def load_once(self, *, include_tests: bool = False) -> tuple[Config | None, Sequence[Problem]]:
        texts = {**self._on_disk, self._job.work.file: self._above + "\n".join(self._lines)}
        try:
            if self._job.is_guarded:  # only a bus hides values
                on_disk, texts = (fill_texts(one, self._real, is_real=True) for one in (self._on_disk, texts))
                self._lacks_values |= _uses_marks(texts.values())
                on_disk, texts = (self._fill_masked(one) for one in (on_disk, texts))
                guard_draft(self._main, self._registry, on_disk, texts)
        except ConfigError as error:
            return None, error.problems
        tables = encode_tables(self._job.work.tables)
        config, problems = load_with_problems(
            self._main, self._registry, texts, self._job.companions, new_lookups=tables, include_tests=include_tests
        )
        if config is not None and self._job.is_guarded:
            plain, config = config, _hide_columns(config)
            self._lacks_values |= (plain.lookups, plain.decisions) != (config.lookups, config.decisions)
        # People lack their hashes here, and their rights may name routes that are not loaded.
        return config, [
            item for item in problems if self._index(item) >= 0 or not item.place.startswith(("user.", "group."))
        ]

    def _fill_masked(self, texts: Mapping[str, str]) -> dict[str, str]:
        return {name: _fill_marks(text) for name, text in fill_texts(texts, self._job.stand_ins, is_real=False).items()}

    def _remove_syntax_errors(self) -> list[Problem]:
        """Blanks the lines with TOML syntax errors one by one, and returns these errors."""
        head = split_sections("\n".join(self._lines))[0].text.split("\n")
        for at in (at for at, line in enumerate(head) if _STATEMENT.match(line) and not _HEADER.match(line)):
            text = "this line is in no section"
            hint = "begin with [map.NAME]"
            return [Problem("E115", text, hint, str(self._path), self._offset + at + 1)]
        problems: list[Problem] = []
        while len(problems) < MAX_SYNTAX_ERRORS:
            problem = self._find_syntax_error()
            if problem is None:
                break
            problems.append(problem)
            at = self._index(problem)
            if not self._lines[at].strip() or _HEADER.match(self._lines[at]):
                break
            self._lines[at] = ""
        return problems

    def _find_syntax_error(self) -> Problem | None:
        """Returns the excerpt's first syntax error, or None.

        The excerpt is parsed alone, since a hint may name another of its lines.
        """
        try:
            syntax.parse("\n".join(self._lines), str(self._path))
        except ConfigError as error:
            return replace(error.problems[0], line=self._offset + (error.problems[0].line or 1))
        return None

    def _index(self, problem: Problem) -> int:
        """Returns the index of a problem's line in the editor's text; negative for a problem elsewhere."""
        is_own = Path(problem.file or "") == self._path
        return min((problem.line or 0) - self._offset, len(self._lines)) - 1 if is_own else -1

    def _is_in_map(self, problem: Problem) -> bool:
        above = reversed(self._lines[: max(0, self._index(problem) + 1)])
        return next((found[1] for line in above if (found := _HEADER.match(line))), "") == "map"

    def _remove_statement(self, at: int) -> None:
        """Blanks the TOML statement at a line of the editor's text: the fewest lines around it that form one."""
        for length in range(1, _MAX_STATEMENT_LINES):
            for start in range(max(0, at - length + 1), at + 1):
                lines = self._lines[start : start + length]
                if not _HEADER.match(lines[0]) and _is_statement("\n".join(lines)):
                    self._lines[start : start + length] = [""] * len(lines)
                    return
            if not self._lines[at] or _HEADER.match(self._lines[at]):
                return


def _is_statement(text: str) -> bool:
    try:
        return bool(syntax.parse(text, ""))
    except ConfigError:
        return False
