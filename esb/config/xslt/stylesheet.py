"""A stylesheet with all its files: its version, and its compiled form for XSLT 2.0 and 3.0."""

import re
from collections.abc import Callable, Iterator, Mapping
from copy import deepcopy
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, unquote

from lxml import etree

from esb.config.xslt.files import XSL, XmlFiles
from esb.config.xslt.saxon_process import SaxonProgram, SaxonReply, shared_process
from esb.errors import MessageError, OptionError
from esb.plugin.extras import install_hint
from esb.redaction import one_line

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
    "http://exslt.org/",
    "http://icl.com/saxon",
    "http://xmlsoft.org/XSLT/",
    "http://www.jclark.com/xt",
)
_LITERAL: Final = re.compile(r"""'[^']*'|"[^"]*\"""")
_IN_BRACES: Final = re.compile(r"\{\{|\{([^{}]*)\}")
_CALL: Final = re.compile(r"(?<![\w.-])(?<![\w.-]:)(?:([^\W\d][\w.-]*):)?([^\W\d][\w.-]*)\s*\(")
_ASKED_FOR: Final = re.compile(r"""(?:function|element)-available\(\s*['"]([^'"]+)""")

_FOLDERS: Final = ("contracts", "maps")
_MEDIA_TYPES: Final = frozendict({"html": "text/html", "json": "application/json", "text": "text/plain"})
_XML_BASE: Final = "{http://www.w3.org/XML/1998/namespace}base"
_PLACE: Final = re.compile(
    r"^ ?(?:\w+ e|E)rror\b.*?on line (\d+)(?: column \d+)? of (\S+?)(?:%20--%3E)?:\n(.*(?:\n  .*)*)", re.M
)


def declared_version(root: Any) -> float:
    """The highest version that a module declares, also on an inner element or in the simplified form."""
    versions = [1.0]
    for element in _instructions(root):
        is_xsl = element.tag.startswith(XSL) and element.tag != f"{XSL}output"
        text = element.get("version" if is_xsl else f"{XSL}version", "").strip()
        versions += [float(text)] if re.fullmatch(r"[0-9]+(\.[0-9]*)?", text) else []
    return max(versions)


def later_features(root: Any) -> Iterator[tuple[int, str]]:
    """Finds the parts of a stylesheet that XSLT 1.0 on lxml would skip, or would fail on only with a message. Returns
    the line and the name of each element, attribute and function that came with XSLT 2.0 or 3.0."""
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
    """Returns the XSLT functions and elements whose availability a stylesheet module tests, as by
    `function-available`.
    """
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
        expressions = [value] if is_expression else _IN_BRACES.findall(value)
        for expression in expressions:
            for prefix, function in _CALL.findall(_LITERAL.sub("''", expression)):
                yield (f"{prefix}:{function}", element.nsmap.get(prefix, "?")) if prefix else (function, "")


def _is_extension(element: Any) -> bool:
    if not element.prefix or element.tag.startswith(XSL):
        return False
    for owner in (element, *element.iterancestors()):
        name = "extension-element-prefixes" if owner.tag.startswith(XSL) else f"{XSL}extension-element-prefixes"
        if element.prefix in owner.get(name, "").split():
            return True
    return False


class Stylesheet:
    """An XSLT stylesheet with all its parsed files. `modules` are the root elements by file, the main one first. It may
    read `documents`, and no other file.
    """

    def __init__(self, modules: Mapping[Path, Any], folder: Path, documents: Mapping[Path, Any] | None = None) -> None:
        self.name = next(iter(modules)).name
        self.files = {**modules, **(documents or {})}
        self.version = max(map(declared_version, modules.values()))
        """The highest version of XSLT that a module declares."""
        self._modules = modules
        self._folder = folder

    def later_feature(self) -> str:
        """The first use of something that XSLT 1.0 lacks, with its place; "" when there is none."""
        found = ((file, *use) for file, root in self._modules.items() for use in later_features(root))
        return next((f"{name} in line {line} of {file.name}" for file, line, name in found), "")

    def foreign_code(self) -> str:
        """The first use of an extension that lxml lacks, with its place; "" when there is none."""
        names = {root: file.name for file, root in self._modules.items()}
        return next((f"{name} in line {line} of {names[root]}" for root, line, name in foreign_code(list(names))), "")

    def output(self, attribute: str) -> str:
        """The value that the stylesheet gives an attribute of its result, such as `method`; "" for the default."""
        kinds = (f"{XSL}result-document", f"{XSL}output")
        elements = (item for kind in kinds for root in self._modules.values() for item in root.iter(kind))
        return next((item.get(attribute) for item in elements if attribute in item.attrib and not item.get("name")), "")

    def compile(self, time_zone: str) -> SaxonTransform:
        """Compiles the stylesheet by XSLT 3.0. Raises OptionError when Saxon is missing, and ValueError."""
        if self.version > 3:
            raise ValueError(f"{self.name} is XSLT {self.version}, and esb runs 1.0, 2.0 and 3.0")
        if find_spec("saxonche") is None:
            message = f"{self.name} is XSLT {self.version}, which needs the package saxonche of the extra xslt"
            raise OptionError("", message, install_hint("xslt"), code="E204")
        addressed = {self._address(file): root for file, root in self.files.items()}
        return SaxonTransform(addressed, self.output, time_zone)

    def _address(self, file: Path) -> str:
        """An address that is the same on every machine and in every stored copy of the configuration."""
        return "esb:/" + quote(file.as_posix().removeprefix(self._folder.as_posix()).lstrip("/"))


def read_stylesheet(path: Path, default_folder: Path) -> Stylesheet:
    """Reads a stylesheet, which may include files of `contracts/` and `maps/`. Raises ValueError."""
    folder = next((place.parent for place in path.parents if place.name in _FOLDERS), default_folder)
    files = XmlFiles(folder, _FOLDERS)
    return Stylesheet(files.modules(path, files.parse(path)), files.folder)


class SaxonTransform:
    """A stylesheet that is compiled by Saxon, and called to transform a document. It keeps no lxml element, so that any
    thread may call it.
    """

    def __init__(self, files: Mapping[str, Any], output: Callable[[str], str], time_zone: str) -> None:
        texts = {address: _text_for_saxon(address, root) for address, root in files.items()}
        self._lines = {
            address.rpartition("/")[2]: _source_lines(texts[address], files[address]) for address in reversed(texts)
        }
        self._program = SaxonProgram(texts)
        self._saxon = shared_process(time_zone)
        encoding = output("encoding").strip().upper()
        self._wide_encoding = encoding if encoding.startswith(("UTF-16", "UTF-32")) else ""
        method = output("method").strip()
        self.media_type: str = output("media-type") or _MEDIA_TYPES.get(method, "application/xml")
        if method in _MEDIA_TYPES and encoding not in ("", "UTF-8") and "charset" not in self.media_type:
            self.media_type += f"; charset={encoding.lower()}"
        if (reply := self._saxon.compile(self._program)).error:
            raise ValueError(self._describe(reply))

    def __call__(self, root: Any, params: Mapping[str, str]) -> bytes:
        """Transforms the document of an element. Raises MessageError."""
        nodes = (*reversed(list(root.itersiblings(preceding=True))), root, *root.itersiblings())
        document = "".join(etree.tostring(node, encoding="unicode", with_tail=False) for node in nodes)
        reply = self._saxon.run(self._program, document, params, as_utf_8=bool(self._wide_encoding))
        if reply.error:
            raise MessageError(self._describe(reply), code="M287")
        if not self._wide_encoding:
            return reply.result
        text = reply.result.decode("utf-8-sig")  # saxonche ends a result at its first zero byte
        declared = re.sub(r'\A(<\?xml [^>]*encoding=")UTF-8', rf"\g<1>{self._wide_encoding}", text)
        return declared.encode(self._wide_encoding)

    def _describe(self, reply: SaxonReply) -> str:
        """The first error, with its line in the user's file."""
        found = _PLACE.search(reply.error) or _PLACE.search(reply.report)
        is_static = found is not None and found.string is reply.error
        text = found[3] if found and is_static else reply.error
        if reply.message and "terminated by xsl:message" in text:
            text = reply.message
        text = one_line(" ".join(text.split()).replace(". External function calls have been disabled", ""), 300)
        if found is None:
            return text
        line = self._lines.get(found[2], {}).get(int(found[1]), found[1])
        return f"{text} (line {line} of {unquote(found[2])})"


def _text_for_saxon(address: str, root: Any) -> str:
    """Serialises a file for Saxon, without its DOCTYPE. A module gets its address as its base, which the catalog would
    lose.
    """
    copy = deepcopy(root)
    if copy.tag.startswith(XSL):
        copy.set(_XML_BASE, address)
    return etree.tostring(copy, encoding="unicode")


def _source_lines(text: str, root: Any) -> dict[int, int]:
    """Maps the line numbers of the text for Saxon, in which each start tag is on one line, to those of the user's
    file.
    """
    pairs = zip(etree.fromstring(text).iter(etree.Element), root.iter(etree.Element), strict=True)
    return {written.sourceline: source.sourceline for written, source in pairs if source.sourceline}  # type: ignore[misc]
