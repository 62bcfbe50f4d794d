"""A schema with the schemas that it refers to, as a schema registry has it, and its form as files."""

import codecs
import posixpath
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Any, Final, Literal
from urllib.parse import quote

import msgspec
from msgspec import Struct

from esb.errors import OptionError

SchemaKind = Literal["AVRO", "JSON", "PROTOBUF"]
SUFFIX_OF_KIND: Final[Mapping[str, str]] = frozendict({"AVRO": ".avsc", "JSON": ".json", "PROTOBUF": ".proto"})
MAX_SCHEMA_BYTES: Final = 1_000_000
MAX_REFERENCES: Final = 200
"""The most schemas that one schema may refer to, directly or through others."""
BUILT_IN_IMPORTS: Final = ("google/protobuf/", "google/type/", "confluent/")
"""The `.proto` files that registries know without a reference."""

_PROTO_TOKENS: Final = re.compile(
    r"""//[^\n]*|/\*.*?\*/|\bimport\s*(?:public|weak)?\s*["']([^"'\n]+)["']|"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'""",
    re.DOTALL,
)
_AVRO_WORDS: Final = frozenset(("null", "boolean", "int", "long", "float", "double", "bytes", "string", "array", "map"))


class Schema(Struct, frozen=True, cache_hash=True):
    """The text of a schema, and the schemas that it refers to, each with the name that the text has for it."""

    kind: SchemaKind
    text: str
    references: tuple[tuple[str, Schema], ...] = ()

    def dependencies(self) -> dict[str, Schema]:
        """All schemas that this one needs, by name. Each comes after those that it needs itself."""
        found: dict[str, Schema] = {}

        def add(schema: Schema) -> None:
            for name, other in schema.references:
                if name not in found:
                    add(other)
                    found[name] = other

        add(self)
        return found


def reference_file(kind: str, name: str) -> str:
    """The relative path of the file for a reference. Raises ValueError for a name that leaves its folder."""
    path = f"{name}.avsc" if kind == "AVRO" else quote(name, safe="/@ ") if ":" in name else name
    if path.startswith("/") or ".." in path.split("/") or "\0" in path or not path.strip("./"):
        raise ValueError(f"it refers to {name!r:.80}, which is no file in or below its folder")
    return posixpath.normpath(path)


class SchemaFiles:
    """Reads schemas from files. `find` gives the file of a relative path, and raises OptionError, ValueError or OSError
    when there is none. A reference is searched in the folder with the name of the schema's file (`17/` for `17.proto`),
    beside the schema, and in the folders above it. `files` are all that were read."""

    def __init__(self, find: Callable[[str], Path]) -> None:
        self._find = find
        self.files: list[Path] = []

    def read(self, name: str, kind: SchemaKind) -> Schema:
        """Reads a schema from a file, with all schemas that it refers to.

        Raises the error of `find` for this file, and ValueError for its content and its references.
        """
        path = PurePosixPath(name)
        return self._read(self._find(name), kind, [path.with_suffix(""), *path.parents], {}, ())

    def _read(
        self,
        file: Path,
        kind: SchemaKind,
        folders: list[PurePosixPath],
        known: dict[str, Schema],
        above: tuple[Path, ...],
    ) -> Schema:
        if file in above:
            raise ValueError(f"{file.name} refers to itself through other files")
        if len(known) + len(above) > MAX_REFERENCES:
            raise ValueError(f"it refers to over {MAX_REFERENCES} files")
        self.files.append(file)
        text = _read_text(file)
        references = []
        for name in dict.fromkeys(_referenced_names(kind, text)):
            if name not in known:
                other = self._search(reference_file(kind, name), folders)
                if other == file or (other is None and kind == "PROTOBUF" and name.startswith(BUILT_IN_IMPORTS)):
                    continue
                if other is None and kind == "AVRO":
                    continue  # another file may define the type; else the parser names it
                if other is None:
                    raise ValueError(f"it refers to {name:.80}, and there is no such file")
                known[name] = self._read(other, kind, folders, known, (*above, file))
            references.append((name, known[name]))
        return Schema(kind, text, tuple(references))

    def _search(self, name: str, folders: list[PurePosixPath]) -> Path | None:
        for folder in folders:
            with suppress(OptionError, ValueError, OSError):
                file = self._find(str(folder / name))
                if file.is_file():
                    return file
        return None


def _read_text(file: Path) -> str:
    """The text of a file in UTF-8, or in UTF-16 with its mark."""
    data = file.read_bytes()
    if len(data) > MAX_SCHEMA_BYTES:
        raise ValueError(f"a schema of over {MAX_SCHEMA_BYTES} bytes")
    try:
        text = data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line} of {file.name} is not UTF-8. Save the file in UTF-8") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _referenced_names(kind: SchemaKind, text: str) -> Iterator[str]:
    if kind == "PROTOBUF":
        return filter(None, _PROTO_TOKENS.findall(text))
    try:
        tree = msgspec.json.decode(text)
        return iter(list(_avro_references(tree, "", set()) if kind == "AVRO" else _json_references(tree)))
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(f"it is not JSON: {error}") from None


def _json_references(tree: Any) -> Iterator[str]:
    if isinstance(tree, dict):
        address = tree["$ref"].partition("#")[0] if isinstance(tree.get("$ref"), str) else ""
        if address and "//json-schema.org/" not in address:
            yield address
        for item in tree.values():
            yield from _json_references(item)
    elif isinstance(tree, list):
        for item in tree:
            yield from _json_references(item)


def _avro_references(schema: Any, namespace: str, defined: set[str]) -> Iterator[str]:
    """The full names of the types that the schema uses and does not define."""
    if isinstance(schema, str):
        name = schema if "." in schema else f"{namespace}.{schema}".lstrip(".")
        if schema not in _AVRO_WORDS and name not in defined and schema not in defined:
            yield name
    elif isinstance(schema, list):
        for branch in schema:
            yield from _avro_references(branch, namespace, defined)
    elif isinstance(schema, dict) and schema.get("type") in ("record", "error", "enum", "fixed"):
        name = str(schema.get("name"))
        name = name if "." in name else f"{schema.get('namespace', namespace) or ''}.{name}".lstrip(".")
        defined.add(name)
        yield from _avro_references(schema.get("fields"), name.rpartition(".")[0], defined)
    elif isinstance(schema, dict):
        yield from _avro_references([schema.get(key) for key in ("type", "items", "values")], namespace, defined)
