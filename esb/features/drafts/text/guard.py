"""Refuses a draft that names programs, Python code, secrets or files that the configuration on disk does not allow."""

import os
import re
import sys
from collections.abc import Iterator, Mapping
from itertools import takewhile
from pathlib import Path
from typing import Final, Literal

from msgspec import Struct

from esb.config.file_paths import COMPANION_FOLDERS, current_environment, data_folder, overlay_path, plugins_folder
from esb.config.lint.named_files import CERTIFICATE_KEYS
from esb.config.locations import library_folders
from esb.config.sections.option_values import leaves
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER
from esb.config.specs.components import ComponentSpec, Place
from esb.errors import ConfigError, Problem
from esb.features.drafts.text.outline import Outline, read_outline, section_of
from esb.plugin.declarations.reach import Reach
from esb.plugin.on_demand import lookup_reader
from esb.plugin.registry import Registry

_USES_SECTIONS: Final = re.compile(r"\{.*\b(var|lookup)\b", re.DOTALL)

FIXED_BUS_KEYS: Final = ("drafts_allow", "plugins", "library", "data", "canary")
"""Keys that say where code and configurations come from."""
_NOUNS: Final = {"programs": "the program", "python": "the Python code", "secrets": "the source of the secret"}
_CODE_SUFFIXES: Final = (".toml", ".py", ".pyc", ".pth", ".so")


class GuardedName(Struct, frozen=True):
    """One file, program, Python code or secret that a configuration uses, and that a draft needs permission for.

    A path in `name` has its links resolved. `user` is the kind of component or section that names it, and `use` stands
    for all options of that part.
    """

    kind: Literal["reads", "writes", "programs", "python", "secrets"]
    name: str
    user: str
    use: str
    place: Place


def list_claims(outline: Outline) -> Iterator[GuardedName]:
    """Yields all files, programs, Python code and secrets that the components and sections of a text use."""
    for spec in outline.components:
        yield from _of_component(outline, spec)
    for place in outline.unreadable:
        part = section_of(outline.values, str(place[0])).get(str(place[1]))
        yield GuardedName("python", "of a component that this machine lacks", "", repr(part), place)
    for name, reference in section_of(outline.values, "secrets").items():
        yield GuardedName("secrets", name, "", str(reference), ("secrets", name))
    for place, reach in _of_sections(outline):
        yield from _to_claims(outline, reach, str(place[0]), "", place)
    lookups = section_of(outline.values, "lookup")
    for name in lookups:
        lookup = section_of(lookups, name)
        database = _find_database_reach(str(lookup.get("url", "")), str(lookup.get("sql", "")))
        reach = Reach(
            reads=[
                *database.reads,
                str(Path(LOOKUPS_FOLDER, name)) if "/" in name else None,
                *map(str, section_of(lookup, "tls").values()),
            ],
            programs=database.programs,
        )
        yield from _to_claims(outline, reach, "lookup", repr(lookup), ("lookup", name, "url"), start=("esb",))


def _find_database_reach(url: str, sql: str) -> Reach:
    """Returns the reach of a lookup's query. An address in a secret may name an SQLite file."""
    if not url or url.startswith("secret:"):
        return Reach.of_sqlite(None, sql)
    reader = lookup_reader()
    return (reader.reach or Reach.nothing)(reader.options(sql=url, query=sql))


def _of_component(outline: Outline, spec: ComponentSpec) -> Iterator[GuardedName]:
    """Yields the files, programs and code that one component declares as its `reach`, and its certificate files."""
    component = spec.component
    user = f"{component.kind} {component.name}"
    place = (*spec.place, component.name)
    if component.reach is not None:
        reach = component.reach(spec.options)
    else:
        reach = (
            Reach()
            if component.trusted and user in outline.shipped
            else Reach(python=[f"of the {user}, which declares no reach"])
        )
    options = [(path, str(value)) for path, value in leaves(spec.options, all_fields=True)]
    is_computed = any(_USES_SECTIONS.search(text) for _, text in options)
    sections = [outline.values.get(key) for key in ("var", "lookup") if is_computed]
    use = repr((outline.source_map.folder(spec.place), options, sections))
    certificates = Reach(reads=[getattr(spec.option("tls"), key, None) for key in CERTIFICATE_KEYS])
    for item in (reach, certificates):
        yield from _to_claims(outline, item, user, use, place, start=spec.place)


def _of_sections(outline: Outline) -> Iterator[tuple[Place, Reach]]:
    """Yields the files that sections such as `[bus]`, `[auth]` and `[test]` read or write, with their places."""
    for section in ("bus", "listener", "notify", "auth", "secrets", "test", "probe"):
        for place, value in leaves(outline.values.get(section), (section,)):
            if not isinstance(value, str):
                continue
            if section in ("test", "probe"):
                if place[-1] == "file" or "bodies" in place:
                    yield place, Reach(reads=[value])
            elif section in ("auth", "secrets"):
                if value.startswith("file:") or (place[-1] in ("api-key", "ca") and not value.startswith("secret:")):
                    yield place, Reach(reads=[value.removeprefix("file:")])
            elif str(place[-1]).removeprefix("broker_") in CERTIFICATE_KEYS:
                yield place, Reach(reads=[value])
            elif value.startswith("unix:"):
                yield place, Reach(writes=[value.removeprefix("unix:")])


def _to_claims(
    outline: Outline, reach: Reach, user: str, use: str, place: Place, start: Place = ()
) -> Iterator[GuardedName]:
    """Yields a `GuardedName` for each file, program and piece of Python code in a `Reach`.

    Relative paths are resolved from the folder of the file that contains `start`.
    """
    folder = outline.source_map.folder(start or (("esb",) if place[0] in ("listener", "notify") else place))

    def resolve(name: str) -> str:
        return os.path.realpath(folder / name.replace("\0", ""))

    yield from (GuardedName("reads", resolve(name), user, use, place) for name in reach.reads if name is not None)
    yield from (GuardedName("writes", resolve(name), user, use, place) for name in reach.writes if name is not None)
    yield from (GuardedName("programs", str(name), user, use, place) for name in reach.programs)
    yield from (GuardedName("python", name, user, use, place) for name in reach.python)


def guard_draft(file: Path, registry: Registry, on_disk: Mapping[str, str], draft: Mapping[str, str]) -> None:
    """Checks that a draft names only the programs, code, secrets and files that the files on disk allow.

    Raises ConfigError otherwise.

    The texts are also checked without the environment's overlay, which could cover a value that applies elsewhere.
    """
    disk = read_outline(file, registry, on_disk)
    problems = list(_check(Allowance(file, disk, disk), disk, read_outline(file, registry, draft)))
    if environment := current_environment():
        overlay = overlay_path(file, environment).name
        old, new = (
            read_outline(file, registry, {name: texts[name] for name in texts if name != overlay}, environment=False)
            for texts in (on_disk, draft)
        )
        problems += _check(Allowance(file, old, disk), old, new)
    if problems:
        raise ConfigError(list(dict.fromkeys(problems)))


def _check(allowance: Allowance, disk: Outline, draft: Outline) -> Iterator[Problem]:
    """Yields a problem for each key that a draft must not change, and for each file, program, code or secret that it
    may not name.
    """
    old = section_of(disk.values, "bus")
    new = section_of(draft.values, "bus")
    fixed: list[Place] = [("bus", key) for key in FIXED_BUS_KEYS if old.get(key) != new.get(key)]
    if disk.values.get("include") != draft.values.get("include"):
        fixed.append(("include",))
    fixed += [place for place, value in draft.row_settings.items() if disk.row_settings.get(place) != value]
    for place in fixed:
        yield draft.source_map.locate(place, Problem("C951", f"a draft cannot change {place[-1]}", "change it on disk"))
    refused: set[Place] = set()
    for claim in list_claims(draft):
        if claim.place in refused:
            continue
        problem = allowance.find_problem(claim)
        if problem:
            refused.add(claim.place)
            yield draft.source_map.locate(claim.place, problem)


def _list_texts(value: object) -> list[str]:
    return [item for item in (value if isinstance(value, list) else [value]) if isinstance(item, str)]


class Allowance:
    """Decides which files, programs, code and secrets a draft may name.

    Allowed is all that the files on disk name themselves, and all that `[bus] drafts_allow` of `settings` permits.
    """

    def __init__(self, file: Path, disk: Outline, settings: Outline) -> None:
        self._folder = file.parent.resolve()
        self._words = _list_texts(section_of(settings.values, "bus").get("drafts_allow"))
        self._roots = [self._folder, *(self._resolve(word) for word in self._words if "/" in word)]
        claims = list(list_claims(disk))
        self._same = {(item.kind, item.name, item.user, item.use) for item in claims}
        self._named = {(item.kind, item.name, item.user) for item in claims}
        reads = [item for item in claims if item.kind == "reads"]
        self._private = [
            data_folder(file).resolve(),
            *(Path(item.name) for item in reads if item.user in ("secrets", "auth", "bus", "listener")),
        ]
        own = [
            *COMPANION_FOLDERS,
            "tests",
            "__pycache__",
            plugins_folder(file.absolute()),
            *library_folders(file.absolute()),
            sys.prefix,
        ]
        self._protected = [
            *self._private,
            *(self._resolve(name) for name in own if name),
            *(Path(item.name) for item in reads),
            *self._list_included(disk),
            *(path for item in claims if item.kind == "programs" for path in self._list_scripts(disk, item)),
        ]

    def _resolve(self, name: str | Path) -> Path:
        return Path(os.path.realpath(self._folder / name))

    def _list_included(self, disk: Outline) -> Iterator[Path]:
        """The included files, and the folders in which a new file would be included."""
        for pattern in _list_texts(disk.values.get("include")):
            parts = Path(pattern).parts
            plain = list(takewhile(lambda part: not re.search(r"[*?[]", part), parts))
            if plain or parts[1:]:
                yield self._resolve(Path(*plain))

    def _list_scripts(self, disk: Outline, claim: GuardedName) -> Iterator[Path]:
        """Yields the scripts that a configured program may run: the files that its arguments name, with their
        folders.
        """
        for word in re.findall(r"[\w./-]+", claim.name):
            path = self._resolve(disk.source_map.folder(claim.place).absolute() / word)
            if os.path.isfile(path):  # noqa: PTH113  Path.is_file raises for a long word
                yield path if path.parent == self._folder else path.parent

    def find_problem(self, claim: GuardedName) -> Problem | None:
        """Returns the reason why a draft may not use this file, program, code or secret, or None if it may."""
        if (claim.kind, claim.name, claim.user, claim.use) in self._same:
            return None
        if claim.kind in _NOUNS:
            hint = f'to allow it, write in the file on disk: [bus] drafts_allow = ["{claim.kind}"]'
            problem = Problem("C951", f"a draft cannot name or change {_NOUNS[claim.kind]} {claim.name}", hint)
            return None if claim.kind in self._words else problem
        path = Path(claim.name)
        is_named = (claim.kind, claim.name, claim.user) in self._named
        shown = path.relative_to(self._folder) if path.is_relative_to(self._folder) else path
        if not is_named and not any(path.is_relative_to(root) for root in self._roots):
            hint = 'to allow a folder, write in the file on disk: [bus] drafts_allow = ["/FOLDER"]'
            return Problem("C951", f"a draft cannot name {shown}, which is outside the configuration's folder", hint)
        if claim.kind == "writes" and self._is_protected(path):
            message = f'a draft cannot change files in "{shown}", where configuration, code or the store may be'
            return Problem("C951", message, "choose a folder of its own")
        if claim.kind == "reads" and not is_named and self._is_private(path):
            return Problem("C951", f"a draft cannot read {shown}, which may hold secrets", "choose another file")
        return None

    def _is_hidden(self, path: Path) -> bool:
        inner = path.relative_to(self._folder).parts if path.is_relative_to(self._folder) else ()
        return any(part.startswith(".") for part in inner)

    def _is_private(self, path: Path) -> bool:
        is_companion = any(path.is_relative_to(self._folder / name) for name in COMPANION_FOLDERS)
        is_config = path.suffix in _CODE_SUFFIXES and not is_companion
        return is_config or self._is_hidden(path) or any(path.is_relative_to(item) for item in self._private)

    def _is_protected(self, path: Path) -> bool:
        overlaps = any(path.is_relative_to(item) or item.is_relative_to(path) for item in self._protected)
        return overlaps or path.suffix in _CODE_SUFFIXES or self._is_hidden(path) or self._is_importable(path)

    def _is_importable(self, path: Path) -> bool:
        """Whether the bus, or a script beside the configuration, could import a file in this folder."""
        for root in (Path(entry).resolve() for entry in sys.path):
            if path.is_relative_to(root) and all(part.isidentifier() for part in path.relative_to(root).parts):
                return True
        is_shadowing = path.name in sys.stdlib_module_names or (path.parent / f"{path.name[:200]}.py").exists()
        return path.parent == self._folder and is_shadowing and any(self._folder.glob("*.py"))
