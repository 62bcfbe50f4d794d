"""Finds the parts of a stylesheet that XSLT 1.0 on lxml would skip, or would fail on only with a message."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

from lxml import etree

from esb.config.xslt.files import XSL

_ELEMENTS_OF_1: Final = frozenset(
    """apply-imports apply-templates attribute attribute-set call-template choose comment copy copy-of decimal-format
    document element fallback for-each if import include key message namespace-alias number otherwise output param
    preserve-space processing-instruction sort strip-space stylesheet template text transform value-of variable when
    with-param""".split()  # noqa: SIM905
)
_FUNCTIONS_OF_1: Final = frozenset(
    """boolean ceiling concat contains count current document element-available false floor format-number
    function-available generate-id id key lang last local-name name namespace-uri normalize-space not number position
    round starts-with string string-length substring substring-after substring-before sum system-property translate
    true unparsed-entity-uri comment node processing-instruction text and div mod or""".split()  # noqa: SIM905
)
"""With the tests for nodes and the operators, which also stand before a parenthesis."""
_LATER_ATTRIBUTES: Final = frozenset(
    """collation copy-namespaces default-collation default-mode expand-text separator start-at tunnel
    use-character-maps use-when xpath-default-namespace""".split()  # noqa: SIM905
)
"""The later attributes that change a result. `as` and `required` only refuse a wrong value."""
_LATER_WITH_SELECT: Final = frozenset({"attribute", "comment", "copy", "message", "number", "processing-instruction"})
_EXPRESSION_ATTRIBUTES: Final = frozenset({"count", "from", "match", "select", "test", "use", "value"})
_EXTENSIONS_OF_LXML: Final = (
    "http://exslt.org/", "http://icl.com/saxon", "http://xmlsoft.org/XSLT/", "http://www.jclark.com/xt",
)  # fmt: skip
_LITERAL: Final = re.compile(r"""'[^']*'|"[^"]*\"""")
_IN_BRACES: Final = re.compile(r"\{\{|\{([^{}]*)\}")
_CALL: Final = re.compile(r"(?<![\w.-])(?<![\w.-]:)(?:([^\W\d][\w.-]*):)?([^\W\d][\w.-]*)\s*\(")
_ASKED_FOR: Final = re.compile(r"""(?:function|element)-available\(\s*['"]([^'"]+)""")


def declared_version(root: Any) -> float:
    """The highest version that a module declares, also on an inner element or in the simplified form."""
    versions = [1.0]
    for element in _instructions(root):
        is_xsl = element.tag.startswith(XSL) and element.tag != f"{XSL}output"
        text = element.get("version" if is_xsl else f"{XSL}version", "").strip()
        versions += [float(text)] if re.fullmatch(r"[0-9]+(\.[0-9]*)?", text) else []
    return max(versions)


def later_features(root: Any) -> Iterator[tuple[int, str]]:
    """The line and the name of each element, attribute and function that came with XSLT 2.0 or 3.0."""
    optional = _asked_for(root)
    for element in _instructions(root):
        names = list(_later_markup(element))
        for name, namespace in _calls(element):
            is_later = "//www.w3.org/" in namespace if namespace else name not in _FUNCTIONS_OF_1
            names += [f"{name}()"] if is_later else []
        yield from ((element.sourceline, name) for name in names if name.removesuffix("()") not in optional)


def foreign_code(roots: list[Any]) -> Iterator[tuple[Any, int, str]]:
    """The module, line and name of each use of another product's extension, such as a function of `msxsl:script`."""
    optional = {name for root in roots for name in _asked_for(root)}
    functions = (element for root in roots for element in root.iterchildren("{http://exslt.org/functions}function"))
    known = (*_EXTENSIONS_OF_LXML, *(item.nsmap.get(item.get("name", "").partition(":")[0], "?") for item in functions))
    for root in roots:
        for element in _instructions(root):
            used = [(f"{name}()", namespace) for name, namespace in _calls(element) if namespace]
            if _is_extension(element) and element.find(f"{XSL}fallback") is None:
                used.append((f"{element.prefix}:{etree.QName(element).localname}", element.nsmap[element.prefix]))
            for name, namespace in used:
                if not namespace.startswith(known) and name.removesuffix("()") not in optional:
                    yield root, element.sourceline, name


def _instructions(root: Any) -> Iterator[Any]:
    """The elements of a module, without the user's own data at its top level."""
    yield root
    for child in root.iterchildren(etree.Element):
        if child.tag.startswith(XSL) or not root.tag.startswith(XSL):
            yield from child.iter(etree.Element)


def _asked_for(root: Any) -> set[str]:
    """The functions and elements that a module uses only after it has asked whether they are there."""
    return {name for element in root.iter(etree.Element) for name in _ASKED_FOR.findall(element.get("test", ""))}


def _later_markup(element: Any) -> Iterator[str]:
    if not element.tag.startswith(XSL):
        names = (name.removeprefix(XSL) for name in element.attrib if name.startswith(XSL))
        yield from (f"xsl:{name}" for name in names if name in _LATER_ATTRIBUTES)
        return
    kind = element.tag.removeprefix(XSL)
    if kind not in _ELEMENTS_OF_1 and element.find(f"{XSL}fallback") is None:
        yield f"xsl:{kind}"
    for name, value in element.items():
        is_later_select = name == "select" and kind in _LATER_WITH_SELECT
        is_later_mode = name == "mode" and ("#" in value or len(value.split()) > 1)
        if name in _LATER_ATTRIBUTES or is_later_select or is_later_mode:
            yield f"{name} of xsl:{kind}"


def _calls(element: Any) -> Iterator[tuple[str, str]]:
    """The name and the namespace of each function in the attributes of an element."""
    for name, value in element.items():
        is_expression = element.tag.startswith(XSL) and name in _EXPRESSION_ATTRIBUTES
        for expression in [value] if is_expression else _IN_BRACES.findall(value):
            for prefix, function in _CALL.findall(_LITERAL.sub("''", expression)):
                yield (f"{prefix}:{function}", element.nsmap.get(prefix, "?")) if prefix else (function, "")


def _is_extension(element: Any) -> bool:
    for owner in (element, *element.iterancestors()) if element.prefix and not element.tag.startswith(XSL) else ():
        name = "extension-element-prefixes" if owner.tag.startswith(XSL) else f"{XSL}extension-element-prefixes"
        if element.prefix in owner.get(name, "").split():
            return True
    return False
