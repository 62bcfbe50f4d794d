"""Collects the problems of a configuration, each with its file, line and column and a hint."""

import difflib
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from esb.config.file_paths import relative_name
from esb.config.specs.components import Place
from esb.config.toml.positions import Positions
from esb.errors import Problem, as_blocking, build_problem
from esb.redaction import mask_login

_PREFIXED_SECTIONS: Final = frozenset(
    {
        "connection",
        "route",
        "target",
        "map",
        "steps",
        "retry",
        "auth",
        "listener",
        "template",
        "policy",
        "topic",
        "lookup",
        "decision",
        "user",
        "group",
        "alert",
        "notify",
    }
)
"""Sections whose name stands at the beginning of a message."""


def suggest_name(name: str, known: Iterable[str], section: str = "") -> str:
    """A hint for an unknown name: `did you mean "x"?`, or the names that exist and the `section` for a new one."""
    names = sorted(known)
    if match := closest_name(name, names):
        return f'did you mean "{match}"?'
    if len(names) > 12:
        names.sort(key=lambda known: name.lower() not in known.lower())
    listed = f'"{names[0]}"' if len(names) == 1 else f"one of {', '.join(names[:12])}{', ...' if names[12:] else ''}"
    remedies = (section and f"define it under [{section}]", f"choose {listed}" if names else "")
    return ", or ".join(filter(None, remedies)) or "none is defined"


def suggest_word(value: object, words: Iterable[str]) -> str:
    """A hint for an unknown word: `did you mean "x"?`, or all allowed words."""
    known = list(words)
    match = closest_name(str(value), known)
    return f'did you mean "{match}"?' if match else f"it is one of {', '.join(known)}"


def closest_name(name: str, known: Iterable[str]) -> str:
    """The known name that is most similar, or ""."""
    names = {known.lower().replace("-", "_"): known for known in known}
    matches = difflib.get_close_matches(name.lower().replace("-", "_"), names, n=1, cutoff=0.6)
    return names[matches[0]] if matches else ""


@dataclass(eq=False)
class TomlFile:
    """One TOML file: its name as messages show it, its folder and its text."""

    name: str
    folder: Path
    text: str

    @cached_property
    def positions(self) -> Positions:
        """The positions in the file. Scanned on first use: a file without problems hardly ever needs them."""
        return Positions(self.text)


class ValueLocation(NamedTuple):
    """The place of a value: a file, and the path of the value in that file."""

    file: TomlFile
    path: Place

    @property
    def line(self) -> int:
        line, _ = self.file.positions.position(self.path) or (1, 1)
        return line

    def __str__(self) -> str:
        return f"{self.file.name}:{self.line}"


class Expansion(NamedTuple):
    """Says where a value of the merged configuration comes from, when a template, a policy, `like` or a connection has
    put it there.

    The value is in `template`, or `route` has passed it to the template (`given`). `exact` means that the value is
    unchanged, so that an offset into its text is valid.
    """

    template: ValueLocation
    route: ValueLocation
    given: bool
    exact: bool

    def describe(self, *, key: bool) -> str:
        """Returns "used in FILE:LINE" or "goes into FILE:LINE", to name the second place of a value in a message that
        is shown at the first.
        """
        return f"goes into {self.template}" if self.given and not key else f"used in {self.route}"


class SourceMap:
    """Maps each place of the merged configuration to its file and its path in that file.

    The two paths can differ: arrays of several files are joined (`[[test]]`).
    """

    def __init__(self) -> None:
        self._locations: dict[Place, ValueLocation] = {}
        self._tables: dict[Place, TomlFile] = {}
        self._overridden: dict[Place, ValueLocation] = {}
        self._expansions: dict[Place, Expansion] = {}
        self._folders: dict[Place, Path] = {}
        self._of_connections: set[tuple[str | None, int | None, int | None]] = set()
        self.main: TomlFile | None = None
        self.stored_tables: dict[str, bytes] = {}  # read in place of the files with these names

    def add(self, place: Place, file: TomlFile, path: Place | None = None, expansion: Expansion | None = None) -> None:
        """Records that `place` and everything below it comes from this file."""
        self._locations[place] = ValueLocation(file, place if path is None else path)
        self._expansions.pop(place, None)
        if expansion is not None:
            self._expansions[place] = expansion

    def add_rows(self, place: Place, file: TomlFile) -> None:
        """Records that the numbered items of `route.NAME.cases` are the rows of this file, unless `add` names one."""
        self._tables[place] = file

    def add_inherited(self, place: Place, expansion: Expansion) -> None:
        """Records that `place` and everything below it is written in the template of an expansion."""
        self._locations[place] = expansion.template
        self._expansions[place] = expansion

    def override(self, place: Place, location: ValueLocation) -> None:
        """Records that another file replaces the value at a place. `overridden` returns the former location."""
        former = self.location(place)
        if former is not None and former.path in former.file.positions:
            self._overridden[place] = former
        for inner in [known for known in self._locations if len(known) > len(place) and known[: len(place)] == place]:
            del self._locations[inner]
        self.add(place, *location)

    def overridden(self, place: Place) -> ValueLocation | None:
        """The location of the value that another file has replaced, or None."""
        return self._overridden.get(place)

    def base_location(self, place: Place) -> ValueLocation | None:
        """The location of the connection's address to which the value at a place was added, or None."""
        found = self._expansions.get(place)
        return found.template if found and found.given and found.template.path[0] == "connection" else None

    def set_folder(self, place: Place, folder: Path) -> None:
        """Resolves relative paths below a place against this folder, whichever file has the values."""
        self._folders[place] = folder

    def location(self, place: Place) -> ValueLocation | None:
        """The location of a place; the main file when none is recorded; None without a main file."""
        known = self._nearest(place)
        if known is None:
            return None if self.main is None else ValueLocation(self.main, place)
        found = self._locations.get(known) or ValueLocation(self._tables[known[:-1]], known[-1:])
        if len(known) == len(place):
            return found
        return ValueLocation(found.file, (*found.path, *place[len(known) :]))

    def require_location(self, place: Place) -> ValueLocation:
        """The location of a place that is known to have one."""
        found = self.location(place)
        assert found is not None, place
        return found

    def _nearest(self, place: Place) -> Place | None:
        while place and place not in self._locations:
            if type(place[-1]) is int and place[:-1] in self._tables:
                break
            place = place[:-1]
        return place or None

    def folder(self, place: Place) -> Path:
        """The folder that relative paths at a place are resolved against."""
        for length in range(len(place), 1, -1):
            if place[:length] in self._folders:
                return self._folders[place[:length]]
        found = self.location(place)
        return Path() if found is None else found[0].folder

    def relative_folder(self, place: Place) -> Path | None:
        """Returns the folder for relative paths at a place, counted from the main file's folder, so that it does not
        depend on where a command is typed. None stands for the main file's folder.
        """
        folder = self.folder(place)
        main = self.folder(())
        name = "." if folder == main else relative_name(folder, main)
        return None if name == "." else Path(name)

    def has(self, place: Place) -> bool:
        """Whether the file has a value at exactly this place."""
        found = self.location(place)
        return found is not None and found[1] in found[0].positions

    def is_inline(self, place: Place) -> bool:
        """Whether the table at a place is written in braces."""
        found = self.location(place)
        return found is None or found.file.positions.is_inline(found.path)

    def is_in_double_quotes(self, place: Place) -> bool:
        """Whether the value at a place is a string that a double quote would end."""
        found = self.location(place)
        return found is not None and found.file.positions.is_in_double_quotes(found.path)

    def locate(self, place: Place, problem: Problem, offset: int | None = None, *, key: bool = False) -> Problem:
        """The problem with its file, line and column. `offset` counts characters within a text value; `key` points to
        the key instead of the value. Logins are removed from URLs in the message."""
        problem = replace(problem, message=mask_login(problem.message))
        found = self.location(place)
        if found is None:
            return problem
        expansion = self._expansions.get(self._nearest(place) or ())
        if expansion is not None:
            message = f"{problem.message} ({expansion.describe(key=key)})"
            user = self._expansions.get(place[:2], expansion).route  # the value may come by the row's connection
            problem = replace(problem, message=message, used_in=(user.file.name, user.line))
            offset = offset if expansion.exact else None
            found = expansion.template if key and place in self._expansions else found
        file, path = found
        positions = file.positions
        position = positions.position(path, key=key) if offset is None else positions.position_in_text(path, offset)
        line, column = position or (1, 1)
        if expansion is not None and path[0] == "connection":  # so that a waiver of the use still covers it
            path = (*expansion.route.path[:-1], *path[2:])
            self._of_connections.add((file.name, line, column))
        return replace(problem, file=file.name, line=line, column=column, place=".".join(map(str, path)))

    def without_repeats(self, problems: Iterable[Problem]) -> list[Problem]:
        """Returns the problems without duplicates.

        A problem in a value of a connection is kept only for its first use.
        """
        first: dict[object, Problem] = {}
        for item in problems:
            position = item.file, item.line, item.column
            first.setdefault((position, item.code) if position in self._of_connections else item, item)
        return list(first.values())


class Diagnostics:
    """Collects the errors and warnings of a configuration in order, each with its file, line and column."""

    def __init__(self, source_map: SourceMap) -> None:
        self.source_map = source_map
        self.problems: list[Problem] = []
        self.unavailable: dict[Place, str] = {}
        self.unresolved: set[Place] = set()  # the error in their `connection` would cause further ones
        self._machine_problems: set[Problem] = set()

    def add_unavailable(
        self,
        place: Place,
        code: str,
        message: str,
        hint: str,
        reason: str,
        *,
        offset: int | None = None,
        key: bool = False,
    ) -> None:
        """Adds a problem of this machine, such as a missing library, in a correct configuration. It disables only the
        routes and targets that need the missing part."""
        self.add_machine_problem(place, code, message, hint, offset=offset, key=key)
        self.unavailable[place] = reason

    def add_machine_problem(
        self, place: Place, code: str, message: str, hint: str, *, offset: int | None = None, key: bool = False
    ) -> None:
        """Adds a problem of this machine, in spite of which the configuration can be loaded."""
        self.add(place, code, message, hint, offset=offset, key=key)
        self._machine_problems.add(self.problems[-1])

    def unavailable_reason(self, place: Place) -> str | None:
        """The reason why this machine lacks the component at a place, or one inside it; None when it has them."""
        return next((why for found, why in self.unavailable.items() if found[: len(place)] == place), None)

    def add(
        self,
        place: Place,
        code: str,
        message: str,
        hint: str = "",
        *,
        offset: int | None = None,
        key: bool = False,
        severity: str = "error",
    ) -> None:
        """Adds a problem at a place: at its value, at its key, or at the character `offset` of its text."""
        problem = Problem(code, message, hint, severity=severity)
        self.problems.append(self.source_map.locate(place, problem, offset, key=key))

    def warn(
        self, place: Place, code: str, message: str, hint: str = "", *, offset: int | None = None, key: bool = False
    ) -> None:
        """Adds a warning: the configuration can still be used."""
        self.add(place, code, message, hint, offset=offset, key=key, severity="warning")

    def block(
        self,
        place: Place,
        code: str,
        message: str,
        hint: str,
        *,
        offset: int | None = None,
        key: bool = False,
        waive_if: str = "",
    ) -> None:
        """Adds a blocking finding: a new configuration cannot run until a setting or a waiver answers it.

        The hint has the settings. `waive_if` adds the waiver to them, and says when it is right.
        """
        self.add_blocking(self.source_map.locate(place, Problem(code, message, hint), offset, key=key), waive_if)

    def add_blocking(self, located: Problem, waive_if: str = "") -> None:
        """Adds a blocking finding that has its file and line already, such as one in a comment or a table."""
        self.problems.append(as_blocking(located, waive_if))

    def check_defined(
        self, name: str, known: Collection[str], place: Place, what: str, code: str, *, offset: int | None = None
    ) -> bool:
        """Whether the name is among the known ones. Reports it if it is not; `what` is its kind, such as "target"."""
        if name not in known:
            message = f'{message_prefix(place)}no {what} named "{name}"'
            usable = (
                Path(name).name.partition(".")[0].lower()
                if what in ("lookup", "decision", "map") and "." in name
                else name
            )
            hint = suggest_name(usable, known, _section_of(what, usable))
            hint = f'write "{usable}" and {hint}' if usable != name and hint.startswith("define") else hint
            self.add(place, code, message, hint, offset=offset)
        return name in known

    def report(
        self, place: Place, code: str, message: str, hint: str, *, offset: int | None = None, waive_if: str = ""
    ) -> None:
        """Adds an error or a warning, as the first letter of the code says. A warning with `waive_if` blocks."""
        problem = build_problem(code, message, hint, waive_if)
        self.problems.append(self.source_map.locate(place, problem, offset))

    @contextmanager
    def behind_step(self, target: str) -> Iterator[None]:
        """Adds the target to which a step sends copies or requests to the errors that are reported within the block.

        W301 is dropped: a copy or a request needs no write of its own.
        """
        first = len(self.problems)
        yield
        added = [problem for problem in self.problems[first:] if problem.code != "W301"]
        self.problems[first:] = [_with_target(problem, target) for problem in added]

    @property
    def errors(self) -> list[Problem]:
        """The errors in the configuration itself, without the problems of this machine."""
        return [item for item in self.problems if item.severity == "error" and item not in self._machine_problems]

    def sorted(self) -> list[Problem]:
        """Each problem once, sorted by file, line and column. A connection's warning stays for each use, since a
        waiver may cover only some."""
        ordered = sorted(self.problems, key=lambda found: (found.file or "", found.line or 0, found.column or 0))
        first = set(self.source_map.without_repeats(ordered))
        return [item for item in dict.fromkeys(ordered) if item in first or item.severity != "error"]


def _with_target(problem: Problem, target: str) -> Problem:
    if problem.severity != "error":
        return problem
    message = f'{problem.message}, where a step sends to target "{target}"'
    return replace(problem, message=message)


def _section_of(what: str, name: str) -> str:
    """The section that defines a name of this kind."""
    if what == "secret":
        return "secrets"
    return name.replace(":", ".") if name.startswith("route:") else f"{what.split()[0]}.{name}"


def message_prefix(place: Place) -> str:
    """The beginning of a message about a place in a named section, `route "orders": `; "" for other places."""
    if len(place) > 1 and place[0] in _PREFIXED_SECTIONS:
        return f'{place[0]} "{place[1]}": '
    return ""
