"""Lists what a configuration names on this machine: files, programs, Python code and secrets."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final, Literal
from urllib.parse import parse_qsl

from msgspec import Struct

from esb.config.model import ComponentSpec, Place
from esb.config.sections.csv_file import LOOKUPS_FOLDER
from esb.config.sections.lookups import POSTGRES_PREFIXES, SQLITE_PREFIX
from esb.config.sections.option_values import leaves
from esb.features.drafts.text.outline import Outline, section_of
from esb.plugin.reach import Reach

_CERTIFICATE_KEYS: Final = ("ca", "cert", "key", "client_ca")
_POSTGRES_FILES: Final = ("passfile", "servicefile", "sslcert", "sslkey", "sslrootcert", "sslcrl")
_USES_SECTIONS: Final = re.compile(r"\{.*\b(var|lookup)\b", re.DOTALL)


class Claim(Struct, frozen=True):
    """One named thing; a path has no links in it. `user` is the kind of part that names it, and `use` stands for all
    options of that part."""

    kind: Literal["reads", "writes", "programs", "python", "secrets"]
    name: str
    user: str
    use: str
    place: Place


def list_claims(outline: Outline) -> Iterator[Claim]:
    """The claims of all components, by their declarations, and those of the bus's own sections."""
    for spec in outline.components:
        yield from _of_component(outline, spec)
    for place in outline.unreadable:
        part = section_of(outline.values, str(place[0])).get(str(place[1]))
        yield Claim("python", "of a component that this machine lacks", "", repr(part), place)
    for name, reference in section_of(outline.values, "secrets").items():
        yield Claim("secrets", name, "", str(reference), ("secrets", name))
    for place, reach in _of_sections(outline):
        yield from _to_claims(outline, reach, str(place[0]), "", place)
    lookups = section_of(outline.values, "lookup")
    for name in lookups:
        lookup = section_of(lookups, name)
        url = str(lookup.get("url", ""))
        file = url.removeprefix(SQLITE_PREFIX) if url.startswith(SQLITE_PREFIX) else None
        sql = "" if url.startswith(POSTGRES_PREFIXES) else str(lookup.get("sql", ""))
        reach = Reach(
            reads=[file, str(Path(LOOKUPS_FOLDER, name)) if "/" in name else None, *_list_postgres_files(url)],
            programs=Reach.of_sqlite(file, sql).programs,
        )
        yield from _to_claims(outline, reach, "lookup", repr(lookup), ("lookup", name, "url"), start=("esb",))


def _list_postgres_files(url: str) -> list[str]:
    """The driver counts these paths from the working directory."""
    query = re.sub(r"[\t\r\n]|#.*", "", url, flags=re.DOTALL).partition("?")[2]  # as urlsplit, which may raise
    return [str(Path(value).absolute()) for key, value in parse_qsl(query) if key in _POSTGRES_FILES]


def _of_component(outline: Outline, spec: ComponentSpec) -> Iterator[Claim]:
    component = spec.component
    user, place = f"{component.kind} {component.name}", (*spec.place, component.name)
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
    certificates = Reach(reads=[getattr(spec.option("tls"), key, None) for key in _CERTIFICATE_KEYS])
    for item in (reach, certificates):
        yield from _to_claims(outline, item, user, use, place, start=spec.place)


def _of_sections(outline: Outline) -> Iterator[tuple[Place, Reach]]:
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
            elif str(place[-1]).removeprefix("broker_") in _CERTIFICATE_KEYS:
                yield place, Reach(reads=[value])
            elif value.startswith("unix:"):
                yield place, Reach(writes=[value.removeprefix("unix:")])


def _to_claims(outline: Outline, reach: Reach, user: str, use: str, place: Place, start: Place = ()) -> Iterator[Claim]:
    """Paths count from the folder of the file that has `start`."""
    folder = outline.source_map.folder(start or (("esb",) if place[0] in ("listener", "notify") else place))

    def resolve(name: str) -> str:
        return os.path.realpath(folder / name.replace("\0", ""))

    yield from (Claim("reads", resolve(name), user, use, place) for name in reach.reads if name is not None)
    yield from (Claim("writes", resolve(name), user, use, place) for name in reach.writes if name is not None)
    yield from (Claim("programs", str(name), user, use, place) for name in reach.programs)
    yield from (Claim("python", name, user, use, place) for name in reach.python)
