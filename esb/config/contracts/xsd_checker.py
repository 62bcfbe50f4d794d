"""Checks messages by XML Schema: on the XML itself, not on the tree."""

import re
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from threading import Lock
from typing import Any, Final

from lxml import etree

from esb.config.contracts.contract import Contract, field_path
from esb.config.contracts.other_versions import features_of_xsd_1_1
from esb.config.contracts.xsd_files import WsdlFiles, XsdFiles
from esb.errors import DecodeError, MessageError, OptionError, Problem, build_problem
from esb.expressions.cell_forms import advise_conversion
from esb.message.bodies.written_size import encode_limited, write_limit
from esb.message.message import Message
from esb.message.shapes.shape import Shape
from esb.message.trees.tree_rules import TREE_RULES
from esb.message.xml.xml_doctype import split_doctype
from esb.message.xml.xml_order import ElementOrder
from esb.message.xml.xml_threads import prepare_lxml
from esb.redaction import is_hidden_name, one_line

prepare_lxml()
_CHUNK_BYTES: Final = 512
_MISPLACED: Final = (
    "SCHEMAV_CVC_ELT_1",
    "SCHEMAV_ELEMENT_CONTENT",
    "SCHEMAV_CVC_COMPLEX_TYPE_3_2_1",
    "SCHEMAV_CVC_TYPE_2",
)
"""The validator's names for an unknown root, an unexpected or missing element, an unexpected attribute, and a
missing `xsi:type`."""
_BARE_ROOT: Final = re.compile(rb'(?:<\?xml [^>]*+>\s*+)?<[\w.-]++(?> (?!xmlns)[\w.-]++="[^"]*+")*+>')
"""The start of a document whose root has no namespace."""


def xsd_contract(name: str, file: Path) -> Contract:
    """Loads an XML Schema as a contract. Raises OptionError when it is invalid."""
    files = XsdFiles(file)
    later = _later_feature(files)
    try:
        schema = files.compile()
    except OptionError as error:
        if not later:
            raise
        raise OptionError("", f"{file.name} is not an XML Schema that can be used: {later}", code="E233") from error
    hint = "remove it if the schema means the same without it, and write other rules in Schematron"
    warnings = [build_problem("W423", later, hint, waive_if="that part need not be checked")] if later else []
    for owner, location in files.shadowed:
        message = f"{owner} refers to {location}, which is beside it and also in contracts/. The one beside it is used"
        warnings.append(
            Problem("W425", message, f"write ./{location}, or the path of the other one", severity="warning")
        )
    order = ElementOrder(files.schemas, files.roots)
    return Contract(name, "xsd", files.files, XsdChecker(schema, order.shape, files), order, warnings)


def wsdl_contract(name: str, folder: Path, file: str, element: str) -> Contract:
    """Loads an element of a WSDL as a contract. Raises OptionError when it is missing or invalid."""
    files = WsdlFiles(folder, file, element)
    schema = files.compile()
    order = ElementOrder(files.schemas, files.roots)
    return Contract(name, "xsd", files.files, XsdChecker(schema, order.shape, files), order)


def _later_feature(files: XsdFiles) -> str:
    """A sentence about the first part of XML Schema 1.1 in the files; "" when there is none."""
    found = (f"{one} of {file.name}" for file, root in files.by_file.items() for one in features_of_xsd_1_1(root))
    return next((f"{feature} is XML Schema 1.1, and esb checks by 1.0" for feature in found), "")


class XsdChecker:
    """Checks XML by XSD 1.0: the received bytes, or the encoded tree when it has changed."""

    secret: frozenset[str] = frozenset()

    def __init__(self, schema: etree.XMLSchema, shape: Shape, files: XsdFiles | WsdlFiles) -> None:
        self._roots = files.roots
        self._needs_namespace = all(root.get("targetNamespace") for root in files.schemas)
        self._schema = schema
        self._shape = shape
        self._lock = Lock()  # bodies are checked in several threads, and the error log belongs to the schema

    def check(self, message: Message, formats: bool, /) -> list[Problem]:
        root: Any = xml_root(message)
        if self._roots and root.tag not in self._roots:
            text = f"the root must be {one_line(' or '.join(self._roots), 200)}, not {one_line(str(root.tag), 200)}"
            return [Problem("M232", text, place=field_path([_local_name(root.tag)]), line=root.sourceline)]
        with self._lock:
            if self._schema.validate(root):
                return []
            log = list(self._schema.error_log)  # type: ignore[call-overload]  # the stubs do not know it is iterable
        prefixes = {name: uri for node in root.iter(etree.Element) for name, uri in node.nsmap.items() if name}
        return [_xsd_problem(entry, root, prefixes, self._shape) for entry in log]

    def has_misplaced_element(self, document: bytes) -> bool:
        """Whether the first schema violation in a document is the name or the position of an element. Reads only up to
        that violation.
        """
        if self._needs_namespace and _BARE_ROOT.match(document):
            return True
        if b"<!DOCTYPE" in document.replace(b"\0", b""):  # only `parse_xml` refuses entities, also in UTF-16
            return False
        parser: Any = etree.XMLParser(schema=self._schema, resolve_entities=False, no_network=True)
        with suppress(etree.XMLSyntaxError):
            for begin in range(0, len(document), _CHUNK_BYTES):
                parser.feed(document[begin : begin + _CHUNK_BYTES])
                if parser.feed_error_log:
                    break
        faults = [entry.type_name for entry in parser.feed_error_log]
        with suppress(etree.XMLSyntaxError):
            parser.close()
        return bool(faults) and faults[0] in _MISPLACED


def xml_root(message: Message) -> etree._Element:
    """The root element of the body. Reuses the one that a `read` has parsed, while the tree is unchanged."""
    root = None if message.changed or type(message.body) is bytes else getattr(message.memory, "root", None)
    return parse_xml(xml_bytes(message)) if root is None else root


def xml_bytes(message: Message, language: str = "an XML Schema") -> bytes:
    """The body as XML. Raises MessageError when it is a tree of another format."""
    body = message.body
    if type(body) is bytes:
        return body
    if not TREE_RULES[message.format].xml:
        made_by = f"read as {message.format}" if message.format else "made by a map"
        hint = 'Add { write = "xml" } before the check'
        raise MessageError(f"{language} needs XML, but the body is {made_by}. {hint}", code="M233", place="body")
    if not message.changed:
        return message.raw
    return encode_limited(message.codec, message.untyped_body(), message.memory, write_limit(message.raw))


def parse_xml(data: bytes) -> etree._Element:
    """Parses XML. Raises DecodeError, also for entities. External files and addresses are never read."""
    root = _parse(data, None)
    document: Any = root.getroottree().docinfo
    if document.internalDTD is None:
        return root
    encoding = "utf-16" if data.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) else document.encoding
    try:
        recoded = data.decode(encoding).encode()
    except LookupError, UnicodeError:
        raise DecodeError(f"the document cannot be read as {encoding}", code="M213", line=1) from None
    return _parse(split_doctype(recoded)[1], "utf-8")


def _parse(data: bytes, encoding: str | None) -> etree._Element:
    """Parses XML without resolving entities. Raises DecodeError.

    A document above 10 MB without entities may exceed the parser's limit for a text. That also lifts its limits for
    entities and depth, so the depth is checked here.
    """
    is_long = len(data) > 10_000_000 and b"<!ENTITY" not in data and b"\0" not in data[:4]
    parser = etree.XMLParser(
        encoding=encoding, resolve_entities=False, no_network=True, load_dtd=False, huge_tree=is_long
    )
    try:
        root = etree.fromstring(data, parser)
    except etree.XMLSyntaxError as error:
        raise DecodeError(one_line(str(error), 200), line=error.lineno) from error
    if is_long and root.xpath(f"boolean({'*/' * 255}*)"):
        raise DecodeError("nested deeper than 256 levels", code="M214", line=1)
    return root


def _xsd_problem(entry: Any, root: etree._Element, prefixes: dict[str, str], shape: Shape) -> Problem:
    """The problem for one entry of the error log. `prefixes` are the namespace prefixes of the whole document, which
    the path of the entry uses."""
    nodes = root.xpath(entry.path, namespaces=prefixes) if entry.path else []
    node = nodes[0] if isinstance(nodes, list) and nodes else None
    path, text = ([], "") if node is None else _locate_node(node)
    is_content = entry.type_name == "SCHEMAV_ELEMENT_CONTENT"
    message = (_wrong_namespace(node, path, shape) if is_content else "") or str(entry.message)
    if text and (len(text) > 40 or is_hidden_name(str(path[-1]))):
        message = message.replace(text, "***" if is_hidden_name(str(path[-1])) else one_line(text))
    if entry.type_name == "SCHEMAV_CVC_DATATYPE_VALID_1_2_1":
        wanted_type = message.split()[-1]
        advice = advise_conversion(text, "date" if "date" in wanted_type.lower() else "decimal")
        if advice:
            message = message.removesuffix(".") + advice
    return Problem("M232", one_line(message, 240), place=field_path(path), line=entry.line or None)


def _wrong_namespace(node: Any, path: Sequence[str | int], shape: Shape) -> str:
    """The sentence for an element that the schema has in another namespace; else "". The validator's list of expected
    names does not show this cause."""
    if not isinstance(node, etree._Element):
        return ""
    *parents, name = (key for key in path if isinstance(key, str))
    field = shape.at(parents).field(name)
    namespace = etree.QName(node).namespace or ""
    if field is None or field.namespace == namespace:
        return ""
    actual, wanted = (f"the namespace {uri}" if uri else "no namespace" for uri in (namespace, field.namespace))
    return f"is not expected in {actual}; the schema has it in {wanted}"


def _locate_node(node: Any) -> tuple[list[str | int], str]:
    """The path of an element or attribute, by local names, and its text."""
    path: list[str | int] = []
    text = str(getattr(node, "text", None) or "") if isinstance(node, etree._Element) else str(node)
    if not isinstance(node, etree._Element):
        path.append(f"@{_local_name(node.attrname)}")
        node = node.getparent()
    while node is not None:
        parent = node.getparent()
        siblings = [] if parent is None else [child for child in parent if child.tag == node.tag]
        if len(siblings) > 1:
            path.append(siblings.index(node))
        path.append(_local_name(node.tag))
        node = parent
    return path[::-1], text


def _local_name(name: str) -> str:
    return name.rpartition("}")[2]
