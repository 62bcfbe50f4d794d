"""HL7 v2 as XML. Writes `<HL7Message><PID><PID.5><PID.5.1>`. Also reads the form of the standard (v2.xml), which has
groups around segments and names components by their data type: `<PID.5><XPN.1>`."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from esb_plugins.formats.hl7.blocks import HEADERS, SEGMENT_NAME, TRAILERS, Lines
from esb_plugins.formats.hl7.placing import ordered_segments
from esb_plugins.formats.hl7.reader import BatchReader, read_segments
from esb_plugins.formats.hl7.separators import (
    FORMATTED,
    STANDARD_MARKS,
    formatted_pieces,
    in_order,
    separators_of,
    simplest,
    text_of,
)
from esb_plugins.formats.hl7.spelling import SPELLING
from esb_plugins.formats.hl7.trees import POSITION, Segment, TreeBuilder, listed, ordered_blocks
from esb_plugins.formats.hl7.writer import write_segment
from esb_plugins.formats.xml.parser import Element, Parser
from lxml import etree

from esb import DecodeError, EncodeError

_NUMBER: Final = re.compile(r".*\.([1-9][0-9]{0,8})")


def read_xml(body: bytes, batch: BatchReader, build: TreeBuilder, *, many: bool) -> dict[str, Any]:
    """Reads HL7 v2 in XML into the same tree as ER7 gives. Raises DecodeError."""
    messages: list[list[Segment]] = []
    is_in_message = False
    for element in _segment_elements(Parser().parse(body)):
        name = _name(element)
        line = element.sourceline
        fields = _read_fields(element)
        if name == "MSH":
            batch.count_message(line)
            messages.append([])
            is_in_message = True
        if name != "MSH" and name in (*HEADERS, *TRAILERS):
            batch.add_segment(name, fields, line)
            is_in_message = False
        elif is_in_message:
            messages[-1].append((name, fields))
        else:
            raise DecodeError(f"line {line}: {name} is outside of a message, which begins with MSH", line=line)
    if not messages and not batch.envelope:
        raise DecodeError("this is not HL7 v2: there is no element MSH", line=1)
    batch.finish()
    return batch.tree([build(segments) for segments in messages], many=many)


def _segment_elements(group: Element) -> Iterator[Element]:
    """The segments in a group. A message of the type ACK is a group too, although its name has three letters."""
    _refuse_text(group)
    for child in group:
        if SEGMENT_NAME.fullmatch(_name(child)) and not (len(child) and _name(child[0]) == "MSH"):
            yield child
        else:
            yield from _segment_elements(child)


def _read_fields(segment: Element) -> dict[str, Any]:
    _refuse_text(segment)
    repetitions: dict[str, list[Any]] = {}
    for child in segment:
        repetitions.setdefault(_number(child), []).append(_read_value(child, 2))
    fields: dict[str, Any] = {"1": "|", "2": STANDARD_MARKS} if _name(segment) in HEADERS else {}
    for number, values in repetitions.items():
        while values and not values[-1]:
            values.pop()
        if values:
            fields[number] = values if len(values) > 1 else values[0]
    if SPELLING in segment.attrib:
        fields[SPELLING] = segment.get(SPELLING)
    return fields if next(segment.iter("{*}escape"), None) is None else _with_escapes_read(segment, fields)


def _with_escapes_read(segment: Element, fields: dict[str, Any]) -> dict[str, Any]:
    """Converts the fields of an HL7 segment that had `<escape>` elements in XML to the form that a read of ER7 gives.

    Its `FORMATTED` values become texts with a `spelling`.
    """
    try:
        line = write_segment(_name(segment), fields, separators_of(), _name(segment))
    except EncodeError as error:
        raise _fault(segment, f"cannot be read: {error}") from None
    read = next(read_segments(Lines(b"", [line], [], separators_of())))[1]
    return {**read, "1": fields["1"], "2": fields["2"]} if _name(segment) in HEADERS else read


def _read_value(element: Element, levels: int) -> Any:
    if not len(element):
        return element.text or ""
    if all(_name(child) == "escape" for child in element):
        rest = (f"\\{child.get('V', '')}\\{_protected(child.tail)}" for child in element)
        return {FORMATTED: _protected(element.text) + "".join(rest)}
    _refuse_text(element)
    parts = {_number(child): _read_value(child, levels - 1) for child in element}
    value = simplest({number: part for number, part in parts.items() if part})
    if len(parts) < len(element) or (levels < 1 and type(value) is not str and not _is_one_formatted(parts)):
        raise _fault(element, "has a component twice, or parts below a subcomponent")
    return parts["1"] if _is_one_formatted(parts) else value


def _is_one_formatted(parts: dict[str, Any]) -> bool:
    return len(parts) == 1 and bool(formatted_pieces(parts.get("1")))


def _protected(text: str | None) -> str:
    return (text or "").replace("\\", "\\E\\")


def _name(element: Element) -> str:
    return str(element.tag).rpartition("}")[2]


def _number(element: Element) -> str:
    found = _NUMBER.fullmatch(_name(element))
    if found is None:
        raise _fault(element, "does not end with a number, as PID.5 does")
    return found[1]


def _refuse_text(element: Element) -> None:
    if any(text and text.strip() for text in (element.text, *(child.tail for child in element))):
        raise _fault(element, "has a text where segments or numbered parts are expected")


def _fault(element: Element, reason: str) -> DecodeError:
    return DecodeError(f"line {element.sourceline}: <{_name(element):.80}> {reason}", line=element.sourceline)


def write_xml(tree: Any) -> bytes:
    """A message as `<HL7Message>`, a batch as `<HL7Batch>`. Raises EncodeError."""
    root = etree.Element("HL7Batch")
    for name, value, place in ordered_blocks(tree):
        if name != "MSH":
            _write_segment(root, name, value, place)
            continue
        message = etree.SubElement(root, "HL7Message")
        for segment, fields in ordered_segments(value, place):
            _write_segment(message, segment, fields, f"{place}.{segment}")
        root = message if place == "body" else root
    return etree.tostring(root, encoding="UTF-8", xml_declaration=True)


def _write_segment(parent: Element, name: str, fields: Mapping[str, Any], place: str) -> None:
    element = etree.SubElement(parent, name)
    values = in_order({key: value for key, value in fields.items() if key not in (POSITION, SPELLING)}, place)
    if SPELLING in fields:
        element.set(SPELLING, "".join(filter(str.isprintable, str(fields[SPELLING]))))
    for number, value in enumerate(values, 1):
        for item in listed(value):
            is_bare = (isinstance(item, Mapping) and not formatted_pieces(item)) or (name in HEADERS and number <= 2)
            _write_value(element, f"{name}.{number}", item if is_bare else {"1": item}, f"{place}.{number}")


def _write_value(parent: Element, name: str, value: Any, place: str) -> None:
    element = etree.SubElement(parent, name)
    pieces = formatted_pieces(value)
    if isinstance(value, Mapping) and name.count(".") < 3 and not pieces:
        for number, part in enumerate(in_order(value, place), 1):
            if part is not None:
                _write_value(element, f"{name}.{number}", part, f"{place}.{number}")
        return
    try:
        element.text = pieces[0] if pieces else text_of(value, place)
        for escape, text in zip(pieces[1::2], pieces[2::2], strict=True):
            etree.SubElement(element, "escape", V=escape).tail = text
    except ValueError:
        raise EncodeError("the text has a character that XML does not allow", code="M225", place=place) from None
