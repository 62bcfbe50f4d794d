"""Makes a contract of a published schema: its files for `contracts/`, and the part that describes the document."""

import json
import posixpath
import re
from codecs import BOM_UTF8
from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import islice
from pathlib import Path, PurePosixPath
from tempfile import TemporaryDirectory
from typing import Any, Final
from urllib.parse import quote, unquote, urljoin

from msgspec import Struct

from esb.cli.authoring.openapi_route import list_operations
from esb.config.contracts import openapi
from esb.config.contracts.folder import ContractFolder
from esb.config.locations import write_files
from esb.config.toml.writer import format_key
from esb.errors import ConfigError, EsbError
from esb.features.new_map.samples import SampleDocument, UnusableSample, find_options
from esb.features.new_map.schema_kinds import find_schema_kind, parse_json, parse_xml, read_header
from esb.message.shapes.shape import Shape
from esb.message.temporary_files import temporary_folder
from esb.plugin.on_demand import wsdl_reader

_REFERENCE: Final = re.compile(rb"""\$ref["']?\s*:\s*["']?([^"'#\s,}]+)""")
_ID: Final = re.compile(rb'"\$id"\s*:\s*"([^"#]*)')
_POINTER: Final = '<schema xmlns="http://www.w3.org/2001/XMLSchema">\n  <include schemaLocation="{}"/>\n</schema>\n'
_FILLED_ROW: Final = """
[[rule]]
name = "a row has a value"
holds = 'body[*].all(row, row.values().exists(value, !isBlank(value)))'
"""
_MAX_COPIES: Final = 20
_SHOWN_PARTS: Final = 20


def list_some(values: Collection[object], most: int) -> str:
    return ", ".join([*map(str, list(values)[:most]), *["..."] * (len(values) > most)])


class OpenChoice(UnusableSample):
    """The error for a schema that describes several documents, of which the user must choose one.

    `parts` are their names, or with `is_file` the names of files.
    """

    def __init__(self, file: str, noun: str, wish: str, parts: list[str], *, is_file: bool = False) -> None:
        problem = f'has no {noun} "{wish}"' if wish else f"has {len(parts)} {noun}s"
        super().__init__(f"{file} {problem}: name one of {list_some(parts, _SHOWN_PARTS)}, as in {file}#{parts[0]}")
        self.noun = noun
        self.parts = parts
        self.is_file = is_file


class MissingFile(UnusableSample):
    """A schema refers to a file that is not there."""


class TargetSchema(Struct, frozen=True, kw_only=True):
    """A given schema as a contract of the project, with the files that it needs.

    `files` are by their paths in the project. `root` is the root element of XML, and `prefixes` has the schema's own
    prefix of each namespace. `options` are those of a `read` or a `write`.
    """

    name: str
    contract: str
    files: Mapping[str, bytes]
    shape: Shape
    format: str
    root: str = ""
    prefixes: Mapping[str, str] = {}
    options: Mapping[str, Any] = {}


def open_schema(
    found: Mapping[str, bytes], part: str, project: Path, planned: Mapping[str, bytes] = {}, *, is_input: bool = False
) -> TargetSchema:
    """Turns the files of `gather_files` into a contract. Nothing is written to the project.

    The contract gets a name that the project lacks, or has with the same content. `part` names a root element, a
    definition or an operation. `planned` are further files of the project. Raises UnusableSample.
    """
    title = posixpath.basename(next(iter(found)))
    stem = re.sub(r"[^A-Za-z0-9._-]+", "-", PurePosixPath(title).stem.partition("@")[0]).strip("-._")
    stem = stem.removesuffix(".openapi").removesuffix(".schema") or "schema"
    known = {f"contracts/{path.name}" for path in project.glob("contracts/*")} | planned.keys()
    for name in (stem, *(f"{stem}-{number}" for number in range(2, _MAX_COPIES))):
        try:
            with TemporaryDirectory(dir=temporary_folder()) as folder:
                schema = _make_schema(found, name, part, Path(folder), is_input)
        except (EsbError, ValueError, OSError) as error:
            raise _describe_failure(title, found, error) from error
        versions = {path for path in known if path.startswith((f"contracts/{name}@", f"contracts/{name}.toml"))}
        is_free = all(_is_free(project / path, planned.get(path), data) for path, data in schema.files.items())
        if is_free and (not versions or not versions.isdisjoint(schema.files)):
            return schema
    raise UnusableSample(f"contracts/ has other files under the names that {title} refers to. Move them away first")


def _describe_failure(title: str, found: Mapping[str, bytes], error: Exception) -> UnusableSample:
    names = {"", *map(posixpath.basename, found)}
    references = (one for content in found.values() for one in list_references(content))
    reason = error.problems[0].message if isinstance(error, ConfigError) else str(error)
    if missing := next((one for one in references if posixpath.basename(one) not in names), ""):
        advice = "save that file beside the one that names it" if ":" in missing else "give it with its folders"
        return MissingFile(f"{title} needs {missing}: {advice}")
    return UnusableSample(f"{title} cannot be used: {reason}")


def _is_free(path: Path, planned: bytes | None, content: bytes) -> bool:
    if planned is not None:
        return planned == content
    return path.read_bytes() == content if path.is_file() else not (path.exists() or path.is_symlink())


def gather_files(
    main: str, content: bytes, read: Callable[[str], bytes | None], others: Callable[[], Iterable[str]] = tuple
) -> dict[str, bytes]:
    """Collects a schema and all files that it refers to, by their paths from their common folder.

    `main` is an absolute path. Files for which `read` returns None are left out. A file that is named by a URL is
    looked for beside the file that names it, and at `HOST/PATH`. Otherwise it is the nearest path of `others` with that
    `$id`.
    """
    found = {main: content}
    waiting = [main]
    for name in waiting:
        for reference in list_references(found[name]):
            way = posixpath.basename(reference) if ":" in reference or reference.startswith("/") else reference
            ways = (f"{posixpath.dirname(name)}/{way}", f"{posixpath.dirname(main)}/{reference.partition('://')[2]}")
            paths = list(map(posixpath.normpath, ways))
            if b"$ref" in found[name] and all(read(path) is None for path in paths):
                wanted = urljoin(_id_of(found[name]), reference)
                paths = list(islice((path for path in others() if _id_of(read(path) or b"") == wanted), 1))
            for path in paths:
                if path in found:
                    continue
                other = read(path)
                if other is not None:
                    found[path] = other
                    waiting.append(path)
    top = posixpath.commonpath(list(map(posixpath.dirname, found)))
    return {posixpath.relpath(path, top): data for path, data in found.items()}


def _id_of(content: bytes) -> str:
    found = _ID.search(content)
    return "" if found is None else found[1].decode(errors="replace").replace("\\/", "/")


def list_references(content: bytes) -> list[str]:
    """The other files that a schema names."""
    if (root := parse_xml(content) if b"<" in content.lstrip()[:8] else None) is None:
        names = [name.decode(errors="replace").replace("\\/", "/") for name in _REFERENCE.findall(content)]
    else:
        links = root.iter("{*}import", "{*}include", "{*}redefine")
        names = [link.get("schemaLocation") or link.get("location") or "" for link in links]
    return list(dict.fromkeys(unquote(name.strip()).replace("\\", "/") for name in names if name))


def _make_schema(found: Mapping[str, bytes], name: str, part: str, folder: Path, is_input: bool) -> TargetSchema:
    path, content = next(iter(found.items()))
    title = posixpath.basename(path)
    kind = find_schema_kind(content)
    root = ""
    options = find_options([SampleDocument(content, "csv")], is_wanted=False) if kind == "CSV header" else None
    if options is not None:
        contract = f"{name}@1"
        files = {f"{name}@1.toml": _format_field_list(read_header(content), is_input)}
        options |= {"encoding": "utf-8-sig"} if content.startswith(BOM_UTF8) and not is_input else {}
    elif kind == "WSDL":
        main = path.removesuffix(".wsdl") + ".wsdl"
        files = {f"{name}/{main if one == path else one}": data for one, data in found.items()}
        write_files(folder, files)
        root = _choose(title, "operation", part, _list_requests(folder, f"{name}/{main}"))
        contract = f"{name}/{main}#{root}"
    elif kind == "OpenAPI document":
        main = f"{name}.openapi.{'yaml' if parse_json(content) is None else 'json'}"
        files = {main if one == path else one: data for one, data in found.items()}
        write_files(folder, files)
        contract = f"{main}#{_choose_body(title, part, openapi.read_document(folder / main))}"
    else:
        files = _add_pointer(found, name, None if kind == "XML Schema" else _choose_definition(title, part, content))
        contract = PurePosixPath(next(iter(files))).stem
    write_files(folder, files)
    loaded = ContractFolder(folder).get(contract)
    shape = loaded.shape
    used = {file.resolve() for file in loaded.files}
    schemas = [one for one in map(parse_xml, found.values()) if one is not None] if shape.is_xml_body else []
    if schemas and not root and not is_input:
        root = _choose_root(title, part, shape, schemas)
    return TargetSchema(
        name=title,
        contract=contract,
        shape=shape,
        format="xml" if schemas else "json" if options is None else "csv",
        files={f"contracts/{one}": data for one, data in files.items() if (folder / one).resolve() in used},
        root=root.rpartition("}")[2],
        options=options or {},
        prefixes={uri: prefix for one in reversed(schemas) for prefix, uri in one.nsmap.items() if prefix},
    )


def _add_pointer(found: Mapping[str, bytes], name: str, definition: str | None) -> dict[str, bytes]:
    """Returns the files of a contract by their paths, beginning with the contract's own file.

    Several files get a folder, and the contract's file then points to the main one. XML Schema has no `definition`. A
    file that is named like a contract keeps its version.
    """
    main = next(iter(found))
    version = re.fullmatch(r"[^/]+@([A-Za-z0-9][\w.-]*)\.(?:xsd|json)", main)
    file = f"{name}@{version[1] if version else 1}.{'xsd' if definition is None else 'json'}"
    if not definition and (len(found) == 1 or version):
        return {file if path == main else path: data for path, data in found.items()}
    address = quote(f"{name}/{main}")
    by_name = {posixpath.basename(path): data for path, data in found.items()}
    pointer = _POINTER.format(address) if definition is None else json.dumps({"$ref": address + definition}) + "\n"
    remote = (one.partition("://")[2] for data in found.values() for one in list_references(data) if ".." not in one)
    copies = {path: by_name[last] for path in remote if (last := posixpath.basename(path)) in by_name}
    copies = {path: data for path, data in copies.items() if not path.startswith("/")}
    return {file: pointer.encode(), **{f"{name}/{path}": data for path, data in found.items()}, **copies}


def _choose(file: str, noun: str, wish: str, usual: Mapping[str, str], others: Mapping[str, str] = {}) -> str:
    """Returns the value of the schema's part `wish`, or of its only usual part. Raises OpenChoice and ValueError."""
    if not usual and not others:
        raise ValueError(f"it has no {noun} that describes a document")
    if not wish and len(usual) == 1:
        return next(iter(usual.values()))
    if wish not in usual and wish not in others:
        raise OpenChoice(file, noun, wish, list(usual or others))
    return {**others, **usual}[wish]


def _list_requests(folder: Path, main: str) -> dict[str, str]:
    """Returns the XML element of the request of each WSDL operation: its local name, unless the WSDL has that name
    twice.
    """
    reader = wsdl_reader()
    documents = reader.read_documents(main, folder.joinpath)
    names = [one.get("name") for document in documents for one in document.root.iterfind(".//{*}element[@name]")]
    requests = {one.name: one.request for one in reader.Definitions(documents).operations() if one.request.tag}
    if requests and all(request.parts is not None for request in requests.values()):
        raise ValueError("its requests are no elements of a schema, as in the style rpc. Give a sample of the request")
    tags = {name: request.tag for name, request in requests.items() if request.parts is None}
    local_names = {tag: tag.rpartition("}")[2] for tag in tags.values()}
    return {name: tag if names.count(local_names[tag]) > 1 else local_names[tag] for name, tag in tags.items()}


def _choose_body(file: str, wish: str, tree: Any) -> str:
    openapi.dialect_of(tree)
    try:
        bodies = {operation.id: operation.schema for operation in list_operations(tree) if operation.schema}
    except (AttributeError, TypeError, KeyError) as error:
        raise ValueError("its paths cannot be read") from error
    named = {place.rpartition("/")[2]: place for place in openapi.schema_places(tree)}
    return _choose(file, "operation" if bodies else "schema", wish, bodies, named)


def _choose_definition(file: str, wish: str, content: bytes) -> str:
    """The pointer to a definition; "" for the whole schema."""
    tree = parse_json(content)
    tables = {key: tree[key] for key in ("definitions", "$defs") if isinstance(tree.get(key), dict)}
    pointers = {name: f"#/{key}/{quote(name)}" for key, table in tables.items() for name in table}
    if not wish and (not pointers or tree.keys() & {"properties", "$ref", "allOf", "items"}):
        return ""
    branches = str(tree.get("oneOf") or tree.get("anyOf") or "")
    usual = {name: pointer for name, pointer in pointers.items() if not branches or f"{pointer}'" in branches}
    return "" if not wish and not usual else _choose(file, "definition", wish.rpartition("/")[2], usual, pointers)


def _choose_root(file: str, wish: str, shape: Shape, schemas: list[Any]) -> str:
    """Chooses the root element of an XML schema: `wish`, or the only outermost one in the schema's namespace."""
    used = {one.get("ref").rpartition(":")[2] for schema in schemas for one in schema.iterfind(".//{*}element[@ref]")}
    own = shape.limits["namespace"]
    usual = {name: name for name, field in shape.fields().items() if name not in used and field.namespace == own}
    return _choose(file, "root element", wish, usual, {name: name for name in shape.fields()})


def _format_field_list(columns: list[str], is_input: bool) -> bytes:
    """Writes the contract for a CSV header, as a list of fields.

    A header does not say which columns are required. But a map without rules must not deliver empty rows, so a result's
    row needs some value.
    """
    parent, rule = ("rows", "") if is_input else ("", _FILLED_ROW)
    if len(set(columns)) < len(columns):
        raise ValueError("two columns have the same name")
    names = (
        f"{parent}[{json.dumps(name, ensure_ascii=False)}]"
        if re.search(r"[.\[\]]", name)
        else f"{parent}.{name}".lstrip(".")
        for name in columns
    )
    return ("others = false\n\n[field]\n" + "".join(f"{format_key(name)} = {{}}\n" for name in names) + rule).encode()
