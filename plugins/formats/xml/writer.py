"""Writes a plain tree as XML. Refuses values that XML cannot hold without loss."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import date, timedelta
from decimal import Decimal
from typing import Any, Final, Literal

from esb_plugins.formats.scalars import scalar_text
from esb_plugins.formats.xml.jsonml import split_element
from esb_plugins.formats.xml.markup import divide_sections, respell_markup
from esb_plugins.formats.xml.origin import Namespace, Origin, Path
from esb_plugins.formats.xml.reader import MIXED_KEY, TEXT_KEY
from esb_plugins.formats.xml.tree_keys import BUILT_IN, XSI
from esb_plugins.formats.xml.written_names import (
    NewNames,
    OriginNames,
    encoding_label,
    format_declaration,
    split_declarations,
)
from msgspec import Struct

from esb import EncodeError

_SCHEMA: Final = "http://www.w3.org/2001/XMLSchema"
_ENVELOPE_1_2: Final = "http://www.w3.org/2003/05/soap-envelope"
_USUAL_PREFIXES: Final = {"xs": _SCHEMA, "xsd": _SCHEMA}
"""Only for the values that are certainly names."""
_NAME_END: Final = re.compile(r""":[^\W\d][\w.-]*+\s*+["'<]""")
_PREFIX_END: Final = re.compile(r"""["'>]\s*+([^\W\d][\w.-]*+)\Z""")
_MAX_PREFIX_CHARS: Final = 200
_NAME: Final = re.compile(r"\s*+([^\W\d][\w.-]*+):[^\W\d][\w.-]*+\s*+")
_START_TAG: Final = re.compile(r"""(<[^\s/>]++)(?>[^>"']++|"[^"]*+"|'[^']*+')*+""")
_DECLARED: Final = re.compile(r"\sxmlns:([^\s=]++)")

_SPECIAL_IN_TEXT: Final = re.compile("[&<>\r\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")
SPECIAL_IN_ATTRIBUTE: Final = re.compile('[&<>"\t\n\r\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]')
_ENTITIES: Final = {
    "&": "&amp;",
    "<": "&lt;",
    ">": "&gt;",
    '"': "&quot;",
    "\t": "&#9;",
    "\n": "&#10;",
    "\r": "&#13;",
}


def declare_value_prefixes(root: str, known: Mapping[str, str], original: Callable[[], str] = str) -> str:
    """Declares the prefixes that the values of a written document use, such as `t` of `xsi:type="t:Company"`. Returns
    the text of the root element with the prefixes of `known` that its values lack. Raises EncodeError for an unknown
    prefix in `xsi:type` or a fault code. `original` gives the root that was read: its declarations are known too, and
    its own faults stay."""
    if ":" not in root or not _may_lack_prefix(root, known):
        return root
    lacking = _Prefixes(root).lacking
    if not lacking:
        return root
    before = _Prefixes(original())
    declarations = ""
    for prefix, place in sorted(lacking.items()):
        uri = before.declared.get(prefix) or known.get(prefix) or (place and _USUAL_PREFIXES.get(prefix))
        if prefix in before.lacking or not (uri or place):
            continue
        if not uri:
            message = f'the value of {place} has the prefix "{prefix:.60}", which is not under [namespaces]'
            raise EncodeError(message, code="M224", place=place)
        declarations += format_declaration(prefix, uri)
    end = _start_tag(root).end(1)
    return f"{root[:end]}{declarations}{root[end:]}"


def _may_lack_prefix(root: str, known: Mapping[str, str]) -> bool:
    """A quick search in the text, which spares most documents the parser."""
    declared = {"", "xml", *_DECLARED.findall(_start_tag(root)[0])}
    has_names = XSI in root or "faultcode" in root or _ENVELOPE_1_2 in root
    if not has_names and not any(f"{prefix}:" in root for prefix in known.keys() - declared):
        return False
    ends = (found.start() for found in _NAME_END.finditer(root))
    used = {found[1] for end in ends if (found := _PREFIX_END.search(root, max(end - _MAX_PREFIX_CHARS, 0), end))}
    return any(has_names or prefix in known for prefix in used - declared)


def _start_tag(root: str) -> re.Match[str]:
    found = _START_TAG.match(root)
    assert found is not None
    return found


class _Prefixes:
    """`lacking` has the prefixes that a value uses where they are not declared: with the path of the value if that is
    certainly a name, else with "". `declared` has the first URI of each prefix, wherever it is declared."""

    def __init__(self, root: str) -> None:
        self.lacking: dict[str, str] = {}
        self.declared: dict[str, str] = {}
        self._scope: list[str | None] = ["xml"]
        self._path: list[str] = []
        if root:
            from xml.parsers import expat

            parser = expat.ParserCreate(namespace_separator=" ")
            parser.buffer_text = True
            parser.StartNamespaceDeclHandler, parser.EndNamespaceDeclHandler = self._declare, self._scope.remove
            parser.StartElementHandler, parser.EndElementHandler = self._start, lambda _: self._path.pop()
            parser.CharacterDataHandler = self._text
            try:
                parser.Parse(root, True)
            except expat.ExpatError:  # expat knows fewer letters in names than XML has today
                return

    def _declare(self, prefix: str | None, uri: str) -> None:
        self._scope.append(prefix)
        self.declared.setdefault(prefix or "", uri)

    def _start(self, name: str, attributes: dict[str, str]) -> None:
        self._path.append(name)
        for key, value in attributes.items():
            self._use(value, ".@xsi:type", is_name=key == f"{XSI} type")

    def _text(self, text: str) -> None:
        is_fault = [name.rpartition(" ")[2] for name in self._path[-2:]] == ["Fault", "faultcode"]
        self._use(text, "", is_name=is_fault or self._path[-1] == f"{_ENVELOPE_1_2} Value")

    def _use(self, value: str, attribute: str, *, is_name: bool) -> None:
        if (found := _NAME.fullmatch(value)) and found[1] not in self._scope and not self.lacking.get(found[1]):
            path = ".".join(name.rpartition(" ")[2] for name in self._path) if is_name else ""
            self.lacking[found[1]] = path and f"body.{path}{attribute}"


class WriteOptions(Struct, frozen=True, kw_only=True):
    """The form of the output, from the options of the step `write`. `namespaces` maps prefixes to URIs; "" is the
    default namespace. `may_lose_order`: texts between elements are written before them."""

    root: str | None = None
    declaration: bool = True
    encoding: str = "utf-8"
    indent: int = 0
    namespaces: Mapping[str, str] = {}
    empty: Literal["short", "long"] = "short"
    cdata: Sequence[str] = ()
    nulls: Literal["nil", "omit", "empty"] | None = None
    jsonml: bool = False
    depth: int = 100
    may_lose_order: bool = False


class Writer:
    """Writes whole documents. Raises EncodeError with the field path."""

    def __init__(self, options: WriteOptions) -> None:
        self._options = options
        self._names = NewNames({**BUILT_IN, **options.namespaces}, options.encoding)
        self._has_long_form = options.empty == "long"

    def origin_names(self, origin: Origin, path: Path = (), parent_namespace: Namespace | None = None) -> OriginNames:
        """The names for writing into a document that was read from XML, below the element at `path`."""
        return OriginNames(origin, self._names.for_document(), path, None, parent_namespace)

    def write(
        self, tree: Any, origin: Origin | None = None, doctype: str = "", original: Callable[[], str] = str
    ) -> bytes:
        """The same tree gives the same bytes. `origin` has the namespaces of the document that the tree was read
        from. Its `doctype` is written if it names the root, and `original` gives its root element."""
        options = self._options
        names = self._names.for_document() if origin is None else self.origin_names(origin)
        out: list[str] = []
        separator = "\n" if options.indent else ""
        if options.jsonml:
            self._write_jsonml(out, tree, names, "body", options.depth)
        else:
            key, value = self.split_root(tree)
            self._write_element(out, key, value, names, separator, f"body.{key}", options.depth)
        if not out:
            raise EncodeError("the root is null and would be left out", code="M294", place="body")
        out[0] += names.root_declarations(out[0])
        text = self.with_value_prefixes("".join(out), original)
        if options.cdata:
            text = self.with_markup(text)
        if doctype and re.split(r"[\s\[>]+", doctype)[1] == out[0][1:].partition(" ")[0]:
            text = f"{doctype}\n{text}"
        xml_declaration = (
            f'<?xml version="1.0" encoding="{encoding_label(options.encoding)}"?>\n' if options.declaration else ""
        )
        return encode_text(xml_declaration + text + separator, options.encoding)

    def with_value_prefixes(self, root: str, original: Callable[[], str]) -> str:
        """The text of a root element, which also declares the prefixes that its values use."""
        return declare_value_prefixes(root, self._names.namespaces, original)

    def with_markup(self, root: str) -> str:
        """The text of a root element as the options `cdata` and `empty` spell it."""
        return "".join(respell_markup(root, self._options.cdata, has_long_form=self._has_long_form))

    def write_fragments(self, key: str, value: Any, names: OriginNames, place: str) -> list[str]:
        """The elements of one field, each as a document of its own."""
        fragments = []
        for item in value if isinstance(value, list) else [value]:
            out: list[str] = []
            self._write_element(out, key, item, names, "", place, self._options.depth)
            if out:
                out[0] = f"{out[0]}{names.root_declarations(out[0])}"
                fragments.append("".join(out))
        return fragments

    def format_value(self, value: Any, place: str) -> str:
        """The text of a single value. Raises EncodeError for a value without a form in XML."""
        if isinstance(value, str):
            return value
        if isinstance(value, (int, float, Decimal, date, timedelta)):
            return scalar_text(value, place)
        raise EncodeError(f"XML has no form for {type(value).__name__}", place=place)

    def split_root(self, tree: Any) -> tuple[str, Any]:
        """The name and the content of the root. Raises EncodeError when the tree does not have exactly one root."""
        root = self._options.root
        keys = list(tree) if isinstance(tree, Mapping) else []
        if root is not None and keys != [root]:
            if isinstance(tree, (list, tuple)):
                message = f'a list has no names for its items; put it under one: {{"{root}": {{"item": [...]}}}}'
                raise EncodeError(message, code="M223", place="body")
            return root, tree
        if not keys:
            message = 'a document has one root; write root = "NAME", or a tree with one key'
            raise EncodeError(message, code="M223", place="body")
        if len(keys) > 1 or isinstance(tree[keys[0]], (list, tuple)) or str(keys[0]).startswith(("@", "#")):
            names = ", ".join(f'"{key}"' for key in keys[:8])
            message = (
                f'a document has one root, but this one would have {names}; write root = "NAME" to put them under one'
            )
            if len(keys) == 1:
                message = f'a document has one root, but "{keys[0]}" is a list or no element; write root = "NAME"'
            raise EncodeError(message, code="M223", place="body")
        return keys[0], tree[keys[0]]

    def _write_element(
        self,
        out: list[str],
        key: str,
        value: Any,
        names: NewNames | OriginNames,
        separator: str,
        place: str,
        depth: int,
    ) -> None:
        if value is None and self._options.nulls == "omit":
            return
        declared = None
        if is_object := type(value) is dict or (not isinstance(value, str) and isinstance(value, Mapping)):
            declared, value = split_declarations(value, place)
        name, declarations, below = names.element(key, place, declared)
        out.append(f"<{name}{declarations}")
        if isinstance(value, str):
            self._write_end(out, name, escape(value, place) if value else "")
        elif is_object:
            self._write_object(out, name, value, below, separator, place, depth)
        elif value is None:
            self._write_null(out, name, below, place)
        elif isinstance(value, (list, tuple)):
            raise EncodeError("a list of lists has no names in XML", place=place)
        else:
            self._write_end(out, name, escape(self.format_value(value, place), place))

    def _write_end(self, out: list[str], name: str, text: str) -> None:
        out.append(f">{text}</{name}>" if text or self._has_long_form else "/>")

    def _write_null(self, out: list[str], name: str, below: NewNames | OriginNames, place: str) -> None:
        """Writes null in the form of the option `nulls`. It has no default, because each form has another meaning."""
        if self._options.nulls is None:
            message = 'null has no form of its own in XML; write nulls = "nil", "omit" or "empty"'
            raise EncodeError(message, code="M294", place=place)
        if self._options.nulls == "nil":
            prefix, declarations = below.declare_prefix("xsi", XSI)
            out.append(f'{declarations} {prefix}:nil="true"')
        self._write_end(out, name, "")

    def _write_object(
        self,
        out: list[str],
        name: str,
        tree: Mapping[str, Any],
        below: NewNames | OriginNames,
        separator: str,
        place: str,
        depth: int,
    ) -> None:
        if depth <= 0:
            raise EncodeError("nested deeper than the option depth allows", code="M214", place=place[:80])
        children = []
        for key, value in tree.items():
            if not isinstance(key, str):
                raise EncodeError(f"names must be strings, not {key!r}", code="M224", place=place)
            if key[:1] == "@":
                if isinstance(value, str) and key[1:] in below.plain_keys and not SPECIAL_IN_ATTRIBUTE.search(value):
                    out.append(f' {key[1:]}="{value}"')
                else:
                    self._write_attribute(out, key, value, below, place)
            elif (
                key not in (TEXT_KEY, MIXED_KEY)
                and not (value is None and self._options.nulls == "omit")
                and value != []
            ):
                children.append((key, value))
        text = ""
        if children and MIXED_KEY in tree:
            text = escape(self._text_before(children, tree.get(TEXT_KEY), place), place)
        elif TEXT_KEY in tree:
            if tree[TEXT_KEY] is not None:
                text = escape(self.format_value(tree[TEXT_KEY], f"{place}.{TEXT_KEY}"), place)
            elif not children:
                self._write_null(out, name, below, place)
                return
        if not children:
            self._write_end(out, name, text)
            return
        out.append(f">{text}")
        inner = "" if text or not separator else separator + " " * self._options.indent
        self._write_children(out, children, below, inner, place, depth - 1)
        out.append(f"{separator if inner else ''}</{name}>")

    def _text_before(self, children: list[tuple[str, Any]], text: Any, place: str) -> str:
        """The part of a mixed text that is written before its elements: the text without the texts of the elements.
        Raises EncodeError unless the order may be lost."""
        if not self._options.may_lose_order:
            names = ", ".join(f'"{key}"' for key, _ in children[:8])
            message = (
                f"{place} is a text with elements in it ({names}), and a tree does not keep their positions. For the "
                f'text alone take its "{TEXT_KEY}"; to keep all, read with mode = "jsonml"; to write the elements '
                'behind the text, write lossy = ["mixed"]'
            )
            raise EncodeError(message, code="M222", place=place)
        whole = rest = self.format_value(text, f"{place}.{TEXT_KEY}")
        for part in _texts_in([value for _, value in children]):
            if part not in rest:
                return whole  # a step has changed the text
            rest = rest.replace(part, "", 1)
        return rest

    def _write_children(
        self,
        out: list[str],
        children: list[tuple[str, Any]],
        below: NewNames | OriginNames,
        separator: str,
        place: str,
        depth: int,
    ) -> None:
        plain_keys = below.plain_keys
        for key, value in children:
            for item in value if isinstance(value, (list, tuple)) else (value,):
                if isinstance(item, str) and item and key in plain_keys and not _SPECIAL_IN_TEXT.search(item):
                    out.append(f"{separator}<{key}>{item}</{key}>")  # the fast path, for most elements
                    continue
                if separator:
                    out.append(separator)
                self._write_element(out, key, item, below, separator, f"{place}.{key}", depth)

    def _write_attribute(self, out: list[str], key: str, value: Any, below: NewNames | OriginNames, place: str) -> None:
        place = f"{place}.{key}"
        if value is None:
            if self._options.nulls == "omit":
                return
            if self._options.nulls != "empty":
                message = 'an attribute cannot be null; write nulls = "omit" or "empty"'
                raise EncodeError(message, code="M294", place=place)
            value = ""
        if isinstance(value, (Mapping, list, tuple)):
            raise EncodeError("an attribute holds one value", code="M227", place=place)
        name, declarations = below.attribute(key[1:], place)
        out.append(f'{declarations} {name}="{escape(self.format_value(value, place), place, SPECIAL_IN_ATTRIBUTE)}"')

    def _write_jsonml(self, out: list[str], tree: Any, names: NewNames | OriginNames, place: str, depth: int) -> None:
        key, attributes, content = split_element(tree, place)
        if depth <= 0:
            raise EncodeError("nested deeper than the option depth allows", code="M214", place=place[:80])
        declared, fields = split_declarations({f"@{name}": value for name, value in attributes.items()}, place)
        name, declarations, below = names.element(key, place, declared)
        out.append(f"<{name}{declarations}")
        for attribute, value in fields.items():
            self._write_attribute(out, attribute, value, below, place)
        if not any(item != "" for item in content):
            self._write_end(out, name, "")
            return
        out.append(">")
        for index, item in enumerate(content):
            inner = f"{place}[{index + 2}]"
            if isinstance(item, (list, tuple)):
                self._write_jsonml(out, item, below, inner, depth - 1)
            else:
                out.append(escape(self.format_value(item, inner), inner))
        out.append(f"</{name}>")


def _texts_in(value: Any) -> Iterator[str]:
    """The texts in a part of a tree that was read from XML, without attributes. An empty element is a line break."""
    if isinstance(value, Mapping):
        if MIXED_KEY in value:
            value = value.get(TEXT_KEY)
        else:
            value = [item for key, item in value.items() if not key.startswith("@")]
    if isinstance(value, (list, tuple)):
        for item in value:
            yield from _texts_in(item)
    elif isinstance(value, str):
        yield value or "\n"


def escape(text: str, place: str, special: re.Pattern[str] = _SPECIAL_IN_TEXT) -> str:
    """The text with entities for special characters. Raises EncodeError for characters that XML does not allow."""
    if special.search(text) is None:
        return text

    def entity(match: re.Match[str]) -> str:
        letter = match[0]
        if letter not in _ENTITIES:
            raise EncodeError(f"U+{ord(letter):04X} is a character that no XML may hold", code="M225", place=place)
        return _ENTITIES[letter]

    return special.sub(entity, text)


def encode_text(text: str, encoding: str) -> bytes:
    """The bytes of the text. Characters that the encoding lacks become character references."""
    if not encoding.startswith("utf") and "<![CDATA[" in text:
        text = divide_sections(text, encoding)
    return text.encode(encoding, "xmlcharrefreplace")
