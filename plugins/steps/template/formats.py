"""The formats of the step `template`. Each follows the literal text to escape a value for its place."""

import html
import json
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

lazy from esb_plugins.formats.hl7.separators import STANDARD_MARKS, separators_of

from esb import Codec, Optional, ValueWriter, element_text, encode_limited

_NOT_IN_XML: Final = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")
_XML_SPACES: Final = str.maketrans({"\r": "&#13;", "\n": "&#10;", "\t": "&#9;"})
_SCRIPT_URL: Final = re.compile(r"(?:javascript|vbscript|data):", re.IGNORECASE)
_BLANKS: Final = re.compile("[\x00-\x20]")
_ATTRIBUTE: Final = re.compile(r"""([^\s=<>"']+)\s*=\s*["']""")
_IN_TAG: Final = re.compile(rf"""{_ATTRIBUTE.pattern}|["'>]""")
_CLOSERS: Final = {"<!--": "-->", "<![CDATA[": "]]>", "<?": "?>", "<script": "</script", "<style": "</style"}
_XML_OPENER: Final = re.compile(r"<!--|<!\[CDATA\[|<\?|<")
_HTML_OPENER: Final = re.compile(r"<!--|<(?i:script|style)\b|<(?!\s)")
_JSON_TOKEN: Final = re.compile(r'\\.|"', re.DOTALL)
_HL7_HEADER: Final = re.compile(r"\s*(?:MSH|FHS|BHS)(\S)(\S{2,5}?)\1")
_LINE_END: Final = re.compile(r"\r\n|\n")


class PlainText:
    """The template format `text`, which inserts values without escaping them."""

    place = separator = ""

    def literal(self, text: str) -> str:
        return text

    def writer(self) -> ValueWriter:
        return lambda value, as_text: as_text()


class Markup:
    """Escapes the values of a template in XML or HTML. `place` is "" between tags, ">" within a tag, and else the text
    that ends the present construct.
    """

    separator = ""
    escapes = r"^toXml\(\)|<!\[CDATA\[|&(?:amp|lt|gt|quot|apos|nbsp|#\w+);"

    def __init__(self, *, is_html: bool) -> None:
        self.place = ""
        self._is_html = is_html
        self._attribute = ""

    def literal(self, text: str) -> str:
        """Scans fixed text of an XML or HTML template to track where the next value stands, such as in an attribute.

        It updates `place`, and returns the text unchanged.
        """
        at = 0
        while found := self._next_mark().search(text, at):
            at = found.end()
            if not self.place:
                self.place = _CLOSERS.get(found[0], _CLOSERS.get(found[0].lower(), ">"))
            elif self.place == ">":
                self.place = found[0][-1].replace(">", "")
                self._attribute = (found[1] or "").lower()
            else:
                self.place = ">" if self.place in "\"'" or self.place.startswith("</") else ""
        return text

    def writer(self) -> ValueWriter:
        """Returns the function that escapes a value at the present place. Raises ValueError where no value is safe."""
        is_attribute = self.place in ('"', "'")
        if self.place and not is_attribute:
            raise ValueError("put it between tags, or into the quotes of an attribute")
        if not self._is_html:
            return lambda value, as_text: _xml_text(as_text(), is_attribute)
        if is_attribute and (self._attribute.startswith("on") or self._attribute == "srcdoc"):
            raise ValueError(f"the attribute {self._attribute} holds code")
        is_address = is_attribute and self._attribute in ("href", "src", "action", "formaction")
        return lambda value, as_text: html.escape(_address(as_text()) if is_address else as_text())

    def _next_mark(self) -> re.Pattern[str]:
        if not self.place:
            return _HTML_OPENER if self._is_html else _XML_OPENER
        return _IN_TAG if self.place == ">" else re.compile(re.escape(self.place), re.IGNORECASE)


def _xml_text(text: str, is_attribute: bool) -> str:
    if found := _NOT_IN_XML.search(text):
        raise ValueError(f"holds U+{ord(found[0]):04X}, which XML does not allow")
    escaped = html.escape(text, quote=is_attribute)
    return escaped.translate(_XML_SPACES) if is_attribute else escaped.replace("\r", "&#13;")


def _address(text: str) -> str:
    if _SCRIPT_URL.match(_BLANKS.sub("", text)):
        raise ValueError("is a script, but an address is expected")
    return text


class Json:
    """Escapes the values of a template in JSON. Within quotes a value is a part of that string. Elsewhere it is a JSON
    value of any type.
    """

    def __init__(self, codec: Codec) -> None:
        self.place = ""
        self._codec = codec

    @property
    def separator(self) -> str:
        return "" if self.place else ","

    @property
    def escapes(self) -> str:
        """The pattern that finds an expression which escapes its value by hand.

        Within quotes `toJson` is meant to give a text.
        """
        return r'^\\["n]$' if self.place else r'^toJson\(\)|^\\?"$'

    def literal(self, text: str) -> str:
        if _JSON_TOKEN.findall(text).count('"') % 2:
            self.place = "" if self.place else '"'
        return text

    def writer(self) -> ValueWriter:
        if self.place:
            return lambda value, as_text: json.dumps(as_text(), ensure_ascii=False)[1:-1]
        return self._whole_value

    def _whole_value(self, value: Any, as_text: Callable[[], str]) -> str:
        return encode_limited(self._codec, element_text(_unwrapped(value))).decode().strip()


class Hl7:
    """Escapes the values of a template in HL7, with the separators of its first segment. Each line is a segment."""

    place = separator = ""
    escapes = r"\\[FSTRE]\\"

    def __init__(self, template: str, encoding: str) -> None:
        header = _HL7_HEADER.match(template)
        field, marks = ("|", STANDARD_MARKS) if header is None else header.groups()
        self._separators = separators_of(field, marks, encoding)
        self._inner_marks = (marks[0], *marks[3:4])
        self._is_whole_field = False
        self._after_value: list[str] = []

    def literal(self, text: str) -> str:
        if text:
            if not self._after_value:
                self._after_value.append(text)
            self._is_whole_field = text.endswith(self._separators.field)
        return _LINE_END.sub("\r", text)

    def writer(self) -> ValueWriter:
        """Returns the function that escapes a value at the present place.

        A field of a message keeps its components and repetitions where it begins a field, unless the template adds
        components: those would move to other positions.
        """
        begins_field, self._is_whole_field = self._is_whole_field, False
        after = self._after_value = []  # gets the next literal text

        def write(value: Any, as_text: Callable[[], str]) -> str:
            value = element_text(_unwrapped(value))
            is_whole_field = begins_field and not (after and after[0].startswith(self._inner_marks))
            if value is None or (isinstance(value, Mapping | list) and not is_whole_field):
                value = as_text()  # refuses both
            return self._separators.write(value, "template")

        return write


def _unwrapped(value: Any) -> Any:
    return (value.value if value.has_value else None) if isinstance(value, Optional) else value
