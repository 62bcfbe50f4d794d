"""Checks messages by Schematron: by its source, or by the stylesheet that a standard has compiled from it."""

import re
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path
from threading import Lock
from typing import Any, Final
from urllib.parse import unquote

from lxml import etree

from esb.config.contracts.contract import Contract, field_path
from esb.config.contracts.field_list import is_blocking
from esb.config.contracts.schematron_compiler import SCH, SVRL, compile_schematron
from esb.config.contracts.xsd_checker import parse_xml, xml_bytes
from esb.config.xslt.files import XSL, XmlFiles
from esb.config.xslt.stylesheet import Stylesheet
from esb.errors import DecodeError, MessageError, OptionError, Problem
from esb.message.message import Message
from esb.redaction import is_hidden_name, one_line

Transform = Callable[[Any, Mapping[str, str]], bytes]

_SEVERITIES: Final = frozendict(
    fatal="error",
    error="error",
    warning="warn",
    warn="warn",
    caution="warn",
    information="note",
    informational="note",
    info="note",
    hint="note",
    note="note",
)
_DOCUMENT: Final = re.compile(r"""(?<![\w.-])(?:document|doc)\(\s*['"]([^'"]+)['"]\s*\)""")
_PREFIX: Final = re.compile(r"(?<![\w.:@-])([\w.-]+|\*):(?:\*|[\w.-]++(?!\s*\())")
_ANY_ELEMENT: Final = re.compile(r"/*\*(?:\[.*\])?", re.DOTALL)
_STEP: Final = re.compile(r"/(@?)(?:Q\{([^}]*)\}|[\w.*-]+:)?([\w.*-]+)((?:\[[^\]]*\])*)")
_CONDITION: Final = re.compile(r"(local-name|namespace-uri)\(\)\s*=\s*'([^']*)'")
_POSITION: Final = re.compile(r"\[(\d+)\]")


def schematron_contract(name: str, file: Path, time_zone: str) -> Contract:
    """Loads Schematron as a contract. Raises OptionError when it is invalid, or needs Saxon and that is missing."""
    files = XmlFiles(file.parent.parent, [file.parent.name])
    try:
        modules = _read_modules(file.parent.resolve() / file.name, files)
        sheet = Stylesheet(modules, files.folder, dict(_read_documents(modules, files)))
        transform: Transform = sheet.compile(time_zone) if sheet.version >= 2 else LxmlTransform(sheet)
    except (ValueError, etree.XSLTParseError) as error:
        message = f"{file.name} is not Schematron that can be used: {one_line(str(error), 400)}"
        raise OptionError("", message, code="E233") from error
    others = list(files.paths)[1:]
    return Contract(name, "sch", [file, *others], SchematronChecker(transform, _namespaces_of_rules(modules)))


def list_schematron_files(file: Path) -> list[Path]:
    """Returns a Schematron file, and then all files that it needs. No rule is compiled. Raises ValueError."""
    files = XmlFiles(file.parent.parent, [file.parent.name])
    modules = _read_modules(file.parent.resolve() / file.name, files)
    documents = dict(_read_documents(modules, files))
    return list(dict.fromkeys([*files.paths, *documents]))


def _read_modules(path: Path, files: XmlFiles) -> dict[Path, Any]:
    root = files.parse(path)
    if root.tag == f"{SCH}schema":
        root = compile_schematron(path, root, files)
    elif not root.tag.startswith(XSL):
        raise ValueError(f"its root is neither the schema of {SCH[1:-1]} nor a stylesheet")
    modules = files.modules(path, root)
    if not any(SVRL[1:-1].encode() in etree.tostring(module) for module in modules.values()):
        raise ValueError("this stylesheet writes no report in SVRL")
    return modules


def _read_documents(modules: Mapping[Path, Any], files: XmlFiles) -> Iterator[tuple[Path, Any]]:
    """The files that the rules name in `document("codes.xml")`, where standards keep their code lists."""
    for referrer, root in modules.items():
        expressions = (item.get(name, "") for item in root.iter(f"{XSL}*") for name in ("select", "test", "match"))
        for reference in sorted({found for text in expressions for found in _DOCUMENT.findall(text)}):
            if (path := files.find(reference, referrer)) not in modules:
                yield path, files.parse(path)


def _namespaces_of_rules(modules: Mapping[Path, Any]) -> frozenset[str]:
    """The namespaces that the contexts of the rules name; none when they are written for any namespace."""
    namespaces: set[str] = set()
    has_any = False
    for template in (rule.getparent() for root in modules.values() for rule in root.iter(f"{SVRL}fired-rule")):
        context = template.get("match", "*")
        prefixes = _PREFIX.findall(context)
        has_any |= "*" in prefixes or "name()" in context or _ANY_ELEMENT.fullmatch(context) is not None
        namespaces |= {template.nsmap[prefix] for prefix in prefixes if prefix in template.nsmap}
    return frozenset(namespaces if namespaces or has_any else {""})


class LxmlTransform(etree.Resolver):
    """Runs a Schematron stylesheet in XSLT 1.0 with lxml. The stylesheet can only open the files that were read with
    it.
    """

    def __init__(self, sheet: Stylesheet) -> None:
        super().__init__()
        if found := sheet.later_feature() or sheet.foreign_code():
            raise ValueError(f'XSLT 1.0 lacks {found}. For XPath 2.0 write queryBinding="xslt2"')
        self._texts = {str(file): etree.tostring(root) for file, root in sheet.files.items()}
        self._lock = Lock()
        with ThreadPoolExecutor(1) as thread:  # a stylesheet writes to the memory of the thread that has compiled it
            self._transform = thread.submit(self._compile).result()

    def _compile(self) -> Any:
        parser = etree.XMLParser(resolve_entities=False, no_network=True)
        parser.resolvers.add(self)
        file, text = next(iter(self._texts.items()))
        access: Any = etree.XSLTAccessControl
        only_files = access(read_network=False, write_file=False, create_dir=False, write_network=False)
        return etree.XSLT(etree.fromstring(text, parser, base_url=file), access_control=only_files)

    def resolve(self, url: Any, public_id: Any, context: Any) -> Any:  # type: ignore[override]  # the stubs lack it
        file = unquote(url.removeprefix("file://"))
        # lxml reads the file itself when it gets nothing. A broken document is an error instead.
        return self.resolve_string(self._texts.get(file, b"<"), context, base_url=file)

    def __call__(self, root: Any, params: Mapping[str, str]) -> bytes:
        try:
            with self._lock:
                return bytes(self._transform(root))
        except etree.LxmlError as error:
            raise MessageError(one_line(str(error), 300), code="M287") from error


class SchematronChecker:
    """Checks XML by Schematron rules. Each failed assertion and each successful report is a problem."""

    secret: frozenset[str] = frozenset()

    def __init__(self, transform: Transform, namespaces: frozenset[str]) -> None:
        self._transform = transform
        self._namespaces = namespaces

    def check(self, message: Message, formats: bool, /) -> list[Problem]:
        root: Any = parse_xml(xml_bytes(message, "Schematron"))
        try:
            report = parse_xml(self._transform(root, {}))
        except MessageError as error:
            if error.code != "M287" and not isinstance(error, DecodeError):
                raise
            return [Problem("M432", f"the rules cannot be applied: {error}", place="body")]
        if report.tag != f"{SVRL}schematron-output":
            return [Problem("M432", "the rules cannot be applied: their result is not an SVRL report", place="body")]
        findings = list(report.iter(f"{SVRL}failed-assert", f"{SVRL}successful-report"))
        if not findings and self._is_other_kind(root, report):
            text = f"no rule applies to a document with the root {one_line(root.tag, 200)}"
            return [Problem("M431", text, place="body", line=root.sourceline)]
        locations = Locations(root)
        return sorted((_problem(item, locations) for item in findings), key=lambda item: not is_blocking(item.severity))

    def _is_other_kind(self, root: Any, report: Any) -> bool:
        """Whether the document is of another kind than the rules are for: it has none of their namespaces, and at most
        the rules for any element were applied. The rules would find nothing in it.
        """
        if not all(_ANY_ELEMENT.fullmatch(rule.get("context", "")) for rule in report.iter(f"{SVRL}fired-rule")):
            return False
        used = (etree.QName(element).namespace or "" for element in root.iter(etree.Element))
        return bool(self._namespaces) and self._namespaces.isdisjoint(used)


class Locations:
    """Finds the nodes of a document by the paths in a report, which each compiler writes in its own way."""

    def __init__(self, root: Any) -> None:
        self._root = root
        self._named = cache(lambda parent, tag: list(parent.iterchildren(tag)))
        self._indexes: dict[Any, int] = {}

    def find(self, location: str) -> tuple[list[str | int], Any]:
        """The field path and the element of a location. It ends at the last step that can be followed."""
        path: list[str | int] = []
        element: Any = None
        for is_attribute, namespace, name, conditions in _STEP.findall(location):
            named = dict(_CONDITION.findall(conditions))
            name, namespace = named.get("local-name", name), named.get("namespace-uri", namespace or "*")
            if is_attribute:
                return [*path, f"@{name}"], element
            position = int(next(iter(_POSITION.findall(conditions)), 1))
            found = [self._root] if element is None else self._named(element, f"{{{namespace}}}{name}")
            if not 0 < position <= len(found):
                break
            parent, element = element, found[position - 1]
            path.append(etree.QName(element).localname)
            if parent is not None:
                siblings = self._named(parent, element.tag)
                if len(siblings) > 1:
                    path.append(self._index(element, siblings))
        return path, element

    def _index(self, element: Any, siblings: list[Any]) -> int:
        if element not in self._indexes:
            self._indexes |= {sibling: index for index, sibling in enumerate(siblings)}
        return self._indexes[element]


def _problem(finding: Any, locations: Locations) -> Problem:
    path, element = locations.find(finding.get("location", ""))
    parts = finding.iterchildren(f"{SVRL}text", f"{SVRL}diagnostic-reference")
    text = " ".join(word for part in parts for word in "".join(part.itertext()).split())
    text = text or f"breaks the rule {' '.join(finding.get('test', '').split())}"
    if path and is_hidden_name(str(path[-1])):
        value = element.get(str(path[-1])[1:]) or element.text or ""
        if value.strip():
            text = text.replace(value.strip(), "***")
    rule = finding.get("id")
    if rule and not text.startswith(f"[{rule}]"):
        text = f"[{rule}] {text}"
    levels = (finding.get(name, "").strip().lower() for name in ("severity", "flag", "role"))
    severity = next((_SEVERITIES[level] for level in levels if level in _SEVERITIES), "error")
    line = None if element is None else element.sourceline
    return Problem("M430", one_line(text, 500), place=field_path(path), line=line, severity=severity)
