"""A stylesheet with all its files: its version, and its compiled form for XSLT 2.0 and 3.0."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from copy import deepcopy
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, unquote

from lxml import etree

from esb.config.xslt.files import XSL, XmlFiles
from esb.config.xslt.saxon_process import Program, Reply, shared_process
from esb.config.xslt.versions import declared_version, foreign_code, later_features
from esb.errors import MessageError, OptionError
from esb.plugin.extras import install_hint
from esb.redaction import one_line

_FOLDERS: Final = ("contracts", "maps")
_MEDIA_TYPES: Final = {"html": "text/html", "json": "application/json", "text": "text/plain"}
_XML_BASE: Final = "{http://www.w3.org/XML/1998/namespace}base"
_PLACE: Final = re.compile(
    r"^ ?(?:\w+ e|E)rror\b.*?on line (\d+)(?: column \d+)? of (\S+?)(?:%20--%3E)?:\n(.*(?:\n  .*)*)", re.M
)


class Stylesheet:
    """`modules` are the root elements by file, the main one first. It may read `documents`, and no other file."""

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
    """A compiled stylesheet. It keeps no element, so that any thread may call it."""

    def __init__(self, files: Mapping[str, Any], output: Callable[[str], str], time_zone: str) -> None:
        texts = {address: _text_for_saxon(address, root) for address, root in files.items()}
        self._lines = {
            address.rpartition("/")[2]: _source_lines(texts[address], files[address]) for address in reversed(texts)
        }
        self._program = Program(texts)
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

    def _describe(self, reply: Reply) -> str:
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
    """The file without its DOCTYPE. A module gets its address as its base, which the catalog would lose."""
    copy = deepcopy(root)
    if copy.tag.startswith(XSL):
        copy.set(_XML_BASE, address)
    return etree.tostring(copy, encoding="unicode")


def _source_lines(text: str, root: Any) -> dict[int, int]:
    """The lines of the file by those of its text for Saxon, in which each start tag is on one line."""
    pairs = zip(etree.fromstring(text).iter(etree.Element), root.iter(etree.Element), strict=True)
    return {written.sourceline: source.sourceline for written, source in pairs if source.sourceline}  # type: ignore[misc]
