"""Finds the files that a schema refers to. They must be in or below the folder of the contracts."""

import posixpath
from contextlib import suppress
from decimal import Decimal
from itertools import islice
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, unquote, urljoin

import msgspec

from esb.redaction import one_line

BASE_URI: Final = "contracts:///"
_JOINABLE: Final = "https://contracts.invalid/"
FOLDER_PREFIX: Final = "contracts/"


def split_wsdl_name(name: str) -> tuple[str, str] | None:
    """Splits `orders.wsdl#PlaceOrder` into the file and the element; None for the name of another contract."""
    file, _, element = name.removeprefix(FOLDER_PREFIX).partition("#")
    return (file, element) if file.endswith(".wsdl") else None


class SchemaFolder:
    """Resolves the references of a schema to files, and only to files within its folder.

    `files` are the schema and all files found for it. `first_error` is the message of the first reference that was
    refused.
    """

    def __init__(self, file: Path, folder: Path | None = None) -> None:
        self.path = (folder or file.parent).resolve()
        self.files = [file]
        self.first_error = ""
        self.shadowed: list[tuple[str, str]] = []
        """Each file with a location that names one schema beside it, and another one in the folder."""
        self._known = {file.resolve(): file}
        self._ids: dict[Path, str] = {}

    def name_of(self, file: Path) -> str:
        """The path of one of `files` within the folder."""
        return file.name if file == self.files[0] else file.relative_to(self.path).as_posix()

    def find(self, reference: str) -> Path:
        """The file of a path within the folder. Raises ValueError when it is missing or outside of the folder."""
        return self._first_file([reference], reference)

    def locate(self, file: Path, location: str) -> Path:
        """The file of a `schemaLocation` in this file: relative to it, or else to the folder. An address is the file
        `HOST/PATH`. Raises ValueError."""
        name = location.strip().replace("\\", "/")
        beside = posixpath.join(posixpath.dirname(self.name_of(file)), name)
        names = [name.partition("://")[2]] if "://" in name else [beside, name]
        found = self._first_file([spelling for one in names for spelling in (unquote(one), one)], location)
        other = None if name.startswith(".") else self._file_at(name)
        if other is not None and other != found.resolve() and other.read_bytes() != found.read_bytes():
            self.shadowed.append((self.name_of(file), name))
        return found

    def _first_file(self, names: list[str], reference: str) -> Path:
        for path in filter(None, map(self._file_at, names)):
            if path not in self._known:
                self._known[path] = path
                self.files.append(path)
            return self._known[path]
        message = f"it refers to {one_line(reference, 120)}, which is not in contracts/"
        self.first_error = self.first_error or message
        raise ValueError(message)

    def _file_at(self, name: str) -> Path | None:
        with suppress(OSError, ValueError):
            path = (self.path / name).resolve()
            return path if path.is_relative_to(self.path) and path.is_file() else None
        return None

    def read(self, uri: str) -> Any:
        """Reads the JSON schema that `find_by_uri` finds. Its references to other files become absolute, because the
        validator takes now its `$id` and now its address for their base."""
        file = self.find_by_uri(uri)
        if uri.startswith(BASE_URI) and self._id_of(file):  # else each reference would add the folders of an id again
            uri = BASE_URI + quote(self.name_of(file), safe="/@$")
        return with_absolute_references(read_json(file), uri, also_local=False)

    def find_by_uri(self, uri: str) -> Path:
        """Finds the file of a JSON schema by its URI. Raises ValueError when there is none.

        It tries the path, the address (`HOST/PATH` is a file below the folder), each file's own `$id`, and the path
        relative to the `$id` of a file that is already read. At last a relative `$id` counts from the top of a set of
        schemas, wherever its file is.
        """
        uri = uri.split("#")[0]
        name = uri.removeprefix(BASE_URI) if uri.startswith(BASE_URI) else uri.partition("://")[2]
        names = [unquote(name), name]
        if not any(map(self._file_at, names)):
            near = [way for file in reversed(self.files) if (way := self._way_from(file, uri))]
            near_files = filter(None, map(self._file_at, near))
            others = sorted(self.path.rglob("*.json"), key=lambda path: (self._distance(path), path))
            named = next((path for path in (*near_files, *others) if self._id_of(path) == uri), None)
            by_set = (path for path in others if self._is_named_by(path, unquote(uri)))
            names = [*near, *map(str, islice(by_set, 1))] if named is None else [str(named)]
        return self._first_file(names, uri.removeprefix(BASE_URI))

    def _is_named_by(self, file: Path, uri: str) -> bool:
        """Whether the `$id` of `file` gives this URI when it is resolved against a file that is already read."""
        return any(self._id_of(file, beside=other) == uri for other in self.files)

    def _way_from(self, file: Path, uri: str) -> str:
        """Turns a URI into a path in the folder, assuming that it lies relative to `file` as it does to that file's
        `$id`. Returns "" for another host.
        """
        base = self._id_of(file)
        if not base or base.split("/")[:3] != uri.split("/")[:3]:
            return ""
        way = posixpath.relpath(f"/{uri}", posixpath.dirname(f"/{base}"))
        return posixpath.join(posixpath.dirname(self.name_of(file)), unquote(way))

    def _distance(self, path: Path) -> int:
        """Counts the folders between a path and the file that was found last. The nearest file wins, since two versions
        of a standard may have the same ids, each in its folder.
        """
        return len(set(path.parents) ^ set(self.files[-1].resolve().parents))

    def _id_of(self, file: Path, beside: Path | None = None) -> str:
        """The absolute `$id` of a file, as if it were `beside` another one; "" when it has none."""
        if file not in self._ids:
            self._ids[file] = ""
            with suppress(ValueError, OSError, AttributeError):
                schema = read_json(file)
                self._ids[file] = str(schema.get("$id", schema.get("id", ""))).split("#")[0]
        with suppress(ValueError):
            return self._ids[file] and absolute_uri(BASE_URI + self.name_of(beside or file), self._ids[file])
        return ""


def absolute_uri(base: str, reference: str) -> str:
    """The absolute form of a reference. `urljoin` knows neither the scheme of `BASE_URI` nor URNs."""
    if reference.startswith("#"):
        return base.partition("#")[0] + reference
    if not base.startswith(BASE_URI):
        return urljoin(base, reference)
    joined = urljoin(base.replace(BASE_URI, _JOINABLE, 1), reference)
    return joined.replace(_JOINABLE, BASE_URI, 1)


def with_absolute_references(schema: Any, base: str, *, also_local: bool) -> Any:
    """Returns a copy of a JSON schema in which each `$ref` is absolute. A local one, which begins with `#`, is changed
    only with `also_local`.
    """
    if isinstance(schema, list):
        return [with_absolute_references(part, base, also_local=also_local) for part in schema]
    if not isinstance(schema, dict):
        return schema
    base = absolute_uri(base, schema["$id"]) if isinstance(schema.get("$id"), str) else base
    converted = {key: with_absolute_references(value, base, also_local=also_local) for key, value in schema.items()}
    reference = schema.get("$ref")
    if isinstance(reference, str) and (also_local or not reference.startswith("#")):
        converted["$ref"] = absolute_uri(base, reference)
    return converted


_decode: Final = msgspec.json.Decoder(float_hook=Decimal).decode


def read_json(file: Path) -> Any:
    """Reads a JSON file, with exact numbers. Raises ValueError."""
    return _decode(file.read_bytes().removeprefix(b"\xef\xbb\xbf"))
