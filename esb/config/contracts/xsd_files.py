"""Reads an XML Schema, or the schemas of a WSDL, with all files that they include and import."""

from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from lxml import etree

from esb.config.contracts.schema_files import BASE_URI, SchemaFolder
from esb.config.toml.diagnostics import suggest_name
from esb.errors import OptionError
from esb.message.xml.xml_threads import prepare_lxml
from esb.plugin.on_demand import wsdl_reader
from esb.redaction import one_line

prepare_lxml()

_XS: Final = "{http://www.w3.org/2001/XMLSchema}"
_IMPORT = f"{_XS}import"
_INCLUDE = f"{_XS}include"
_REDEFINE = f"{_XS}redefine"
_XML: Final = "http://www.w3.org/XML/1998/namespace"
"""The namespace of `xml:lang`. It needs no file."""
_ALL: Final = "urn:esb:all"
Node = Any
"""An lxml element of a schema."""


class XsdFiles:
    """An XML Schema with the files that it names. Raises OptionError when one is missing or is no schema."""

    def __init__(self, file: Path) -> None:
        self._folder = SchemaFolder(file)
        self.by_file: dict[Path, Node] = {}
        self._targets: dict[Node, Path] = {}
        self._imported: dict[str, list[Path]] = defaultdict(list)
        self._declared: set[tuple[str, str]] = set()
        self._missing: list[tuple[Path, Node, str]] = []
        self._import(file)
        given = {_XML, *(_namespace(schema) for schema in self.by_file.values() if _declares(schema))}
        for path, link, reason in self._missing:
            if link.tag != _IMPORT or link.get("namespace") not in given:
                raise self._error(path, link.sourceline, reason)
        self.files = self._folder.files
        self.shadowed = self._folder.shadowed
        self.schemas = list(self.by_file.values())
        """All `xs:schema` elements."""
        main = self.by_file[file]
        pointed = [self._targets[link] for link in main.iterchildren(_INCLUDE) if self._is_pointer_to_other(main, link)]
        is_pointer = len(pointed) == len(main.findall(_INCLUDE))
        self.roots = [tag for one in pointed if is_pointer for tag in self._elements_of(self.by_file[one])]
        """The tags that a document may begin with, if the file only points to others; none means any."""

    def _elements_of(self, main: Node) -> list[str]:
        """The tags of the global elements in a schema and in all that it includes."""
        schemas = [main]
        for schema in schemas:
            files = (self._targets[link] for link in schema.iterchildren(_INCLUDE, _REDEFINE))
            schemas += [self.by_file[one] for one in files if one in self.by_file and self.by_file[one] not in schemas]
        return [_tag(main, item) for schema in schemas for item in schema.iterfind(f"{_XS}element[@name]")]

    def _import(self, file: Path) -> None:
        """Reads a schema file and registers it for its namespace. A namespace may come from several files."""
        schema = self.by_file.get(file)
        if schema is None or not schema.get("targetNamespace"):
            self._read(file, is_further=None)
        if file not in self.by_file:
            return
        files = self._imported[_namespace(self.by_file[file])]
        if file not in files:
            files.append(file)

    def _read(self, file: Path, *, is_further: bool | None) -> None:
        """Reads a schema file and all that it includes and imports. `is_further` says that an earlier import has given
        the namespace; a second copy of a file is then left out.
        """
        if file in self.by_file:
            return
        schema = self._parse(file)
        if is_further is None:
            is_further = any(_namespace(other) == _namespace(schema) for other in self.by_file.values())
        declared = {(item.tag, _tag(schema, item)) for item in schema if item.get("name")}
        if is_further and _namespace(schema) and declared & self._declared:
            return
        self.by_file[file] = schema
        self._declared |= declared
        for link in schema.iterchildren(_IMPORT, _INCLUDE, _REDEFINE):
            if (target := self._target_of(file, link)) is None:
                continue
            self._targets[link] = target
            if link.tag != _IMPORT:
                self._read(target, is_further=is_further)
            if link.tag == _IMPORT or self._is_pointer_to_other(schema, link):
                self._import(target)

    def _target_of(self, file: Path, link: Node) -> Path | None:
        try:
            return self._folder.locate(file, location) if (location := link.get("schemaLocation")) else None
        except ValueError as error:
            self._missing.append((file, link, str(error)))
            return None

    def _is_pointer_to_other(self, schema: Node, link: Node) -> bool:
        """Whether a file that declares nothing includes another namespace, which it should import."""
        target = self.by_file.get(self._targets[link]) if link in self._targets else None
        is_other = target is not None and _namespace(target) not in ("", _namespace(schema))
        return is_other and link.tag == _INCLUDE and not _declares(schema)

    def _parse(self, file: Path) -> Node:
        try:
            schema: Node = etree.fromstring(file.read_bytes(), _parser({}))
        except etree.XMLSyntaxError as error:
            raise self._error(file, error.lineno, str(error.msg).partition(", line ")[0]) from error
        except OSError as error:
            raise self._error(file, None, str(error.strerror)) from error
        if schema.tag != f"{_XS}schema":
            raise self._error(file, schema.sourceline, f"its root is {schema.tag}, not {_XS}schema")
        for definition in schema.findall(f".//{_XS}documentation/*/{{*}}Definition"):
            definition.getparent()[:] = [definition]  # the other documentation is most of the memory of UBL
        return schema

    def compile(self) -> etree.XMLSchema:
        """Compiles the schemas to a validator. This changes the locations in `schemas`. Raises OptionError.

        libxml2 imports only one file of a namespace. So each namespace gets a schema that includes its files, and every
        import leads to that one.
        """
        addresses = {file: BASE_URI + quote(self._folder.name_of(file)) for file in self.by_file}
        namespaces = {name: f"esb:namespace-{at}" for at, name in enumerate(dict.fromkeys((*self._imported, _XML)))}
        texts = {addresses[file]: self._linked(file, addresses, namespaces) for file in self.by_file}
        for name, address in namespaces.items():
            parts = [(_INCLUDE, {"schemaLocation": addresses[file]}) for file in self._imported.get(name, ())]
            attributes = [(f"{_XS}attribute", {"name": word}) for word in ("lang", "space", "base", "id")]
            texts[address] = _schema_text(name, parts or attributes)
        imports = [(_IMPORT, {"namespace": name, "schemaLocation": address}) for name, address in namespaces.items()]
        try:
            return etree.XMLSchema(etree.fromstring(_schema_text(_ALL, imports), _parser(texts), base_url=_ALL))
        except etree.XMLSchemaParseError as error:
            log: Any = error.error_log
            files = {address: file for file, address in addresses.items()}
            for entry in (entry for entry in log.filter_from_errors() if entry.filename in files):
                schema = self.by_file[files[entry.filename]]
                pairs = zip(etree.fromstring(texts[entry.filename], _parser({})).iter(), schema.iter(), strict=False)
                line = next((item.sourceline for served, item in pairs if served.sourceline == entry.line), None)
                raise self._error(files[entry.filename], line, entry.message) from error
            raise self._error(self.files[0], None, str(error)) from error

    def _linked(self, file: Path, addresses: Mapping[Path, str], namespaces: Mapping[str, str]) -> bytes:
        """Rewrites the imports and includes of a schema to the addresses of the resolver, and returns its text with
        each element on a line of its own.
        """
        schema = self.by_file[file]
        for link in list(schema.iterchildren(_IMPORT, _INCLUDE, _REDEFINE)):
            target = self._targets.get(link)
            if link.tag == _IMPORT:
                is_needless = not any(item.tag not in (_IMPORT, _INCLUDE) for item in schema)
                link.attrib.pop("schemaLocation", None)
                if address := namespaces.get(link.get("namespace", "")):
                    link.set("schemaLocation", address)
            else:
                is_left_out = target is not None and (target == file or target not in addresses)
                is_needless = is_left_out or self._is_pointer_to_other(schema, link)
                if target is not None and target in addresses:
                    link.set("schemaLocation", addresses[target])
            if is_needless:
                schema.remove(link)
        etree.indent(schema, "")
        return etree.tostring(schema)

    def _error(self, file: Path, line: int | None, reason: str) -> OptionError:
        place = [self._folder.name_of(file)] * (file != self._folder.files[0]) + [f"line {line}"] * bool(line)
        message = ": ".join(filter(None, (", ".join(place), one_line(reason, 300))))
        name = self._folder.files[0].name
        return OptionError("", f"{name} is not an XML Schema that can be used: {message}", code="E233")


class WsdlFiles:
    """The schemas of a WSDL as the SOAP adapter reads them, for one of their elements. Raises OptionError."""

    def __init__(self, folder: Path, file: str, element: str) -> None:
        self._file = file
        if not (folder / file).resolve().is_relative_to(folder.resolve()) or not (folder / file).is_file():
            raise OptionError("", f"file not found: contracts/{file}", f"put {file} there", code="E232")
        files = SchemaFolder(folder / file, folder)
        try:
            self._documents = wsdl_reader().read_documents(file, lambda name: _find_for_wsdl(files, name))
        except OptionError as error:
            raise self._error(error.problems[0].message, error.problems[0].hint) from error
        self.files = files.files
        self.schemas = [schema for document in self._documents for schema in document.root.iter(f"{_XS}schema")]
        elements = [(schema, item) for schema in self.schemas for item in schema.iterfind(f"{_XS}element[@name]")]
        names = {_tag(schema, item): item.get("name") for schema, item in elements}
        tags = [element] if element in names else [tag for tag, name in names.items() if name == element]
        if len(tags) > 1:
            message = f'{file} has "{element}" in several namespaces'
            raise OptionError("", message, f"write #{' or #'.join(tags)}", code="E232")
        if not tags:
            hint = suggest_name(element, set(names.values()))
            unnamed = f"a WSDL needs the name of an element, as in {file}#NAME"
            raise OptionError("", f'{file} has no element "{element}"' if element else unnamed, hint, code="E232")
        self.roots = tags

    def compile(self) -> etree.XMLSchema:
        """Compiles the validator for the chosen element. Raises OptionError when the element needs a declaration that
        is invalid.
        """
        try:
            schema: etree.XMLSchema = wsdl_reader().compile_element(self._documents, self.roots[0])
        except ValueError as error:
            raise self._error(str(error)) from error
        return schema

    def _error(self, reason: str, hint: str = "") -> OptionError:
        return OptionError("", f"{self._file} is not a WSDL that can be used: {reason}", hint, code="E233")


def list_wsdl_files(folder: Path, file: Path) -> list[Path]:
    """Returns a WSDL, and then all files that it imports from `folder` and below. Raises OptionError."""
    files = SchemaFolder(file, folder)
    path = file.relative_to(folder).as_posix()
    wsdl_reader().read_documents(path, lambda name: _find_for_wsdl(files, name), needs_schemas=False)
    return files.files


def _find_for_wsdl(folder: SchemaFolder, name: str) -> Path:
    try:
        return folder.find(name)
    except ValueError:
        raise OptionError("", f"{name} is not in contracts/") from None


def _namespace(schema: Node) -> str:
    return str(schema.get("targetNamespace", ""))


def _declares(schema: Node) -> bool:
    return any(item.get("name") for item in schema)


def _tag(schema: Node, declaration: Node) -> str:
    return f"{{{_namespace(schema)}}}{declaration.get('name')}".removeprefix("{}")


def _schema_text(namespace: str, parts: list[tuple[str, dict[str, str]]]) -> bytes:
    schema = etree.Element(f"{_XS}schema", {"targetNamespace": namespace} if namespace else {})
    for tag, attributes in parts:
        etree.SubElement(schema, tag, {name: value for name, value in attributes.items() if value})
    return etree.tostring(schema)


def _parser(texts: Mapping[str, bytes]) -> etree.XMLParser:
    """Returns an XML parser that resolves addresses only from `texts`. It expands internal entities, because the schema
    of XML signatures declares some.
    """
    options: dict[str, Any] = dict.fromkeys(("remove_comments", "remove_pis", "remove_blank_text", "no_network"), True)
    options["resolve_entities"] = "internal"
    parser = etree.XMLParser(load_dtd=False, **options)
    parser.resolvers.add(_TextResolver(texts))
    return parser


class _TextResolver(etree.Resolver):
    """Gives libxml2 the prepared schemas, so that it never opens a file or an address."""

    def __init__(self, texts: Mapping[str, bytes]) -> None:
        super().__init__()
        self._texts = texts

    def resolve(self, system_url: str, public_id: str, context: Any) -> Any:  # type: ignore[override]  # stubs lack it
        return self.resolve_string(self._texts.get(system_url, b" "), context, base_url=system_url)
