"""Declares the namespace prefixes that the values of written XML use."""

import re
from collections.abc import Callable, Mapping
from typing import Final
lazy from xml.parsers import expat

from esb_plugins.formats.xml.tree_keys import XSI
from esb_plugins.formats.xml.written_names import format_declaration

from esb import EncodeError

_SCHEMA: Final = "http://www.w3.org/2001/XMLSchema"
_ENVELOPE_1_2: Final = "http://www.w3.org/2003/05/soap-envelope"
_USUAL_PREFIXES: Final = frozendict({"xs": _SCHEMA, "xsd": _SCHEMA})
"""The prefixes that need no configuration. They apply only to values that are certainly qualified names."""
_NAME_END: Final = re.compile(r""":[^\W\d][\w.-]*+\s*+["'<]""")
_PREFIX_END: Final = re.compile(r"""["'>]\s*+([^\W\d][\w.-]*+)\Z""")
_MAX_PREFIX_CHARS: Final = 200
_NAME: Final = re.compile(r"\s*+([^\W\d][\w.-]*+):[^\W\d][\w.-]*+\s*+")
_START_TAG: Final = re.compile(r"""(<[^\s/>]++)(?>[^>"']++|"[^"]*+"|'[^']*+')*+""")
_DECLARED: Final = re.compile(r"\sxmlns:([^\s=]++)")


def declare_value_prefixes(root: str, known: Mapping[str, str], original: Callable[[], str] = str) -> str:
    """Declares the prefixes that the values of a written document use, such as `t` of `xsi:type="t:Company"`. Returns
    the text of the root element with the prefixes of `known` that its values lack. Raises EncodeError for an unknown
    prefix in `xsi:type` or a fault code. `original` gives the root that was read: its declarations are known too, and
    its own faults stay."""
    if ":" not in root or not _may_lack_prefix(root, known):
        return root
    lacking = _PrefixScan(root).lacking
    if not lacking:
        return root
    in_original = _PrefixScan(original())
    declarations = ""
    for prefix, place in sorted(lacking.items()):
        uri = in_original.declared.get(prefix) or known.get(prefix) or (place and _USUAL_PREFIXES.get(prefix))
        if prefix in in_original.lacking or not (uri or place):
            continue
        if not uri:
            message = f'the value of {place} has the prefix "{prefix:.60}", which is not under [namespaces]'
            raise EncodeError(message, code="M224", place=place)
        declarations += format_declaration(prefix, uri)
    end = _start_tag(root).end(1)
    return f"{root[:end]}{declarations}{root[end:]}"


def _may_lack_prefix(root: str, known: Mapping[str, str]) -> bool:
    """Returns whether a value may use an undeclared prefix. This quick search spares most documents the parser."""
    declared = {"", "xml", *_DECLARED.findall(_start_tag(root)[0])}
    has_names = XSI in root or "faultcode" in root or _ENVELOPE_1_2 in root
    if not has_names and not any(f"{prefix}:" in root for prefix in known.keys() - declared):
        return False
    ends = (match.start() for match in _NAME_END.finditer(root))
    used = {match[1] for end in ends if (match := _PREFIX_END.search(root, max(end - _MAX_PREFIX_CHARS, 0), end))}
    return any(has_names or prefix in known for prefix in used - declared)


def _start_tag(root: str) -> re.Match[str]:
    match = _START_TAG.match(root)
    assert match is not None
    return match


class _PrefixScan:
    """Parses a document to find the prefixes that it declares, and the prefixes that its values lack.

    `lacking` has the prefixes that a value uses where they are not declared: with the path of the value if that is
    certainly a name, else with "". `declared` has the first URI of each prefix, wherever it is declared.
    """

    def __init__(self, root: str) -> None:
        self.lacking: dict[str, str] = {}
        self.declared: dict[str, str] = {}
        self._scope: list[str | None] = ["xml"]
        self._path: list[str] = []
        if root:
            parser = expat.ParserCreate(namespace_separator=" ")
            parser.buffer_text = True
            parser.StartNamespaceDeclHandler = self._on_declaration
            parser.EndNamespaceDeclHandler = self._scope.remove
            parser.StartElementHandler = self._on_start_tag
            parser.EndElementHandler = lambda _: self._path.pop()
            parser.CharacterDataHandler = self._on_text
            try:
                parser.Parse(root, True)
            except expat.ExpatError:  # expat knows fewer letters in names than XML has today
                return

    def _on_declaration(self, prefix: str | None, uri: str) -> None:
        self._scope.append(prefix)
        self.declared.setdefault(prefix or "", uri)

    def _on_start_tag(self, name: str, attributes: dict[str, str]) -> None:
        self._path.append(name)
        for key, value in attributes.items():
            self._check_value(value, ".@xsi:type", is_name=key == f"{XSI} type")

    def _on_text(self, text: str) -> None:
        is_fault = [name.rpartition(" ")[2] for name in self._path[-2:]] == ["Fault", "faultcode"]
        self._check_value(text, "", is_name=is_fault or self._path[-1] == f"{_ENVELOPE_1_2} Value")

    def _check_value(self, value: str, attribute: str, *, is_name: bool) -> None:
        """Records the prefix of a value like `t:Company` if it is not declared here.

        `is_name` says that the value is certainly a qualified name, and not a text that looks like one.
        """
        match = _NAME.fullmatch(value)
        if match and match[1] not in self._scope and not self.lacking.get(match[1]):
            path = ".".join(name.rpartition(" ")[2] for name in self._path) if is_name else ""
            self.lacking[match[1]] = path and f"body.{path}{attribute}"
