"""Reads XML for a comparison, and indents it. The codec's tree is not enough for that, because it has no namespaces."""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

lazy from lxml import etree

from esb.errors import DecodeError
from esb.message.xml.element_text import TEXT_KEY
from esb.message.xml.xml_doctype import split_doctype
from esb.message.xml.xml_threads import prepare_lxml

_XSI: Final = "{http://www.w3.org/2001/XMLSchema-instance}"
_INDENTATION: Final = re.compile(r"\A[ \t]*+\n[ \t\n]*+")


class OrderedFields(dict[str, Any]):
    """An element or a table whose order counts. `order` has the name of each child or column, also of a repeated
    one."""

    def __init__(self, fields: Mapping[str, Any], order: Iterable[str]) -> None:
        super().__init__(fields)
        self.order: Final = tuple(order)


def read_xml_content(text: str) -> dict[str, Any]:
    """The document as `{root: content}`. An element has `@xmlns` where its namespace is not that of its parent. Raises
    DecodeError."""
    root = _parse(text, has_comments=False)
    return {_split_tag(root)[1]: _read_element(root, "")}


def indent_xml(text: str) -> str:
    """The root element with a line for each element, except within a text. Raises DecodeError."""
    root = _parse(text, has_comments=True)
    _indent(root, "\n")
    return etree.tostring(root, encoding="unicode")


def _parse(text: str, *, has_comments: bool) -> Any:
    prepare_lxml()
    parser = etree.XMLParser(
        encoding="utf-8",
        resolve_entities=False,
        no_network=True,
        remove_comments=not has_comments,
        remove_pis=not has_comments,
    )
    try:
        return etree.fromstring(split_doctype(text.lstrip().encode())[1], parser)
    except etree.XMLSyntaxError as error:
        raise DecodeError(str(error.msg), line=error.lineno) from error


def _indent(element: Any, line_start: str) -> None:
    """`etree.indent` would also change the text of an element that has both words and elements."""
    if len(element) and not _is_mixed(element):
        element.text = f"{line_start}  "
        for child in element:
            child.tail = element.text
            _indent(child, element.text)
        element[-1].tail = line_start


def _is_mixed(element: Any) -> bool:
    return any(text and text.strip() for text in (element.text, *(child.tail for child in element)))


def _split_tag(element: Any) -> tuple[str, str]:
    """The namespace and the local name."""
    namespace, _, name = element.tag.rpartition("}")
    return namespace[1:], name


def _read_element(element: Any, outer_namespace: str) -> Any:
    namespace = _split_tag(element)[0]
    fields: dict[str, Any] = {} if namespace == outer_namespace else {"@xmlns": namespace}
    for name, value in element.attrib.items():
        fields[f"@{name.replace(_XSI, 'xsi:')}"] = _type_name(element, value) if name == f"{_XSI}type" else value
    children: dict[str, list[Any]] = {}
    order = [_split_tag(child)[1] for child in element]
    for name, child in zip(order, element, strict=True):
        children.setdefault(name, []).append(_read_element(child, namespace))
    fields |= {name: items if len(items) > 1 else items[0] for name, items in children.items()}
    text = _read_text(element)
    if not fields:
        return text
    return OrderedFields({**fields, TEXT_KEY: text} if text else fields, order)


def _read_text(element: Any) -> str:
    """The text without the indentation around it. Of a text between elements it is the whole text."""
    if len(element):
        return " ".join("".join(element.itertext()).split()) if _is_mixed(element) else ""
    text: str = _INDENTATION.sub("", element.text or "")
    return _INDENTATION.sub("", text[::-1])[::-1]


def _type_name(element: Any, value: str) -> str:
    """The value of `xsi:type` with the namespace in place of its prefix."""
    prefix, _, name = value.strip().rpartition(":")
    namespace = element.nsmap.get(prefix or None)
    return value if namespace is None else f"{{{namespace}}}{name}"
