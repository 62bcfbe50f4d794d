"""Seeded changes of a document: other spellings, absent and repeated parts, odd values, and faults."""

import json
import re
from collections.abc import Callable, Iterator
from copy import deepcopy
from decimal import Decimal
from random import Random
from typing import Any

from lxml import etree
from support.trade_documents import Element, write_json

XSI = "{http://www.w3.org/2001/XMLSchema-instance}"
NUMBERS = [
    "0", "-0", "-0.00", "007", "+5", "5-", " 12 ", "1.250", "1,250", "1.234,50", "1,234.50", "12,5", "1.50", ".5", "5.",
    ",5", "2.675", "-0.004", "999.995", "1e3", "1E-7", "1_000", "1 000", "1'000.5", "NaN", "Infinity", "١٢", "²", "12\n",
    "9223372036854775808", "123456789012345678901234567890123456.785",
]  # fmt: skip
DAYS = [
    "2026-02-29", "2024-02-29", "0001-01-01", "0999-12-31", "9999-12-31", "0000-00-00", "2026-3-1", "20260301",
    "2026-W09-7", "2026-03-01Z", "2026-03-01+01:00", " 2026-03-01\n", "2026-03-01T23:30:00Z", "2026-03-29T02:30:00",
    "2026-10-25 02:30:00", "2026-07-01T00:04:05.123456-05:30", "1.3.2026", "31.04.2026", "01.03.26", "00.00.0000",
    "01.03.2026 ", "01.03.2026 10:00", "０１.03.2026",
]  # fmt: skip
TEXTS = ["", " ", "\u00a0", "a\r\nb\tc", "<&>\"'", "]]>", "€ 😀\u2028", "true", "null", "=1+1", "{0} %s \\"]
ODD_TEXTS = [*NUMBERS, *DAYS, *TEXTS * 3]
ODD_VALUES = [
    None, None, True, 0, 2**70, Decimal("1.0"), Decimal("1E+3"), Decimal("1E-9"), "\x00", "\x0b", "\ufffe", [], {},
    [None], [1, "a"], [[1]], {"#text": "5", "@a": '"\n\t<'}, {"@a": None}, {"#text": None}, {"#text": "a", "b": 1},
]  # fmt: skip
ODD_NAMES = [
    "Other",
    "@other",
    "#text",
    "a b",
    "1a",
    "",
    "x:y",
    "cbc:Note",
    "@xml:lang",
    "@xmlns",
    "@xsi:type",
    "Größe",
]
ODD_MARKUP = [
    b"<!-- a <b> -->", b"<?target data?>", b"text", b"<![CDATA[a<b]]>", b"Do <b>not</b> go", b"&#228;&#x20AC;&lt;&#13;",
    b"\r\n", b"\xc2\xa0", b"<Other/>", b"<Other a = 'x>\ty' ></Other >", b'<ID xmlns="urn:other">1</ID>', b"<A/><B/><A/>",
    b'<ID xmlns="">1</ID>', b'<o:A xmlns:o="urn:o" o:a="1" a="2"/>', b'<cbc:Note xmlns:cbc="urn:o">a</cbc:Note>',
]  # fmt: skip
XML_FAULTS = [
    b"&",
    b"&nbsp;",
    b"&#0;",
    b"\x01",
    b"\xff",
    b"]]>",
    b"<x:A/>",
    b"</A>",
    b'<A a="1" a="2"/>',
    b"<!-- -- -->",
]
ODD_CELLS = ['"a;b"', '"a ""b"""', '"a\r\nb"', '"12,50"', '""', '="007"', 'a"b', ' "a"', '"a', "a;b"]

ELEMENT_CHANGES: list[Callable[[Element], object]] = [
    lambda element: element.getparent().remove(element),
    lambda element: element.addnext(deepcopy(element)),
    lambda element: element.getparent().append(deepcopy(element)),
    lambda element: element.getparent().insert(0, element),
    lambda element: element.clear(),
    lambda element: element.attrib.clear(),
    lambda element: element.set("schemeID", 'a "b"\n& c'),
    lambda element: element.set("{http://www.w3.org/XML/1998/namespace}lang", "de"),
    lambda element: element.set(f"{XSI}type", "Special"),
    lambda element: element.getparent().replace(element, etree.Element(element.tag, {f"{XSI}nil": "true"})),
    lambda element: setattr(element, "tag", re.sub(r"\w+$", lambda name: name[0].lower(), element.tag)),
]
XML_SPELLINGS: list[Callable[[bytes], bytes]] = [
    lambda body: re.sub(rb">\s+<", b"><", body),
    lambda body: re.sub(rb"\bcbc(?=[:=])", b"b", body),
    lambda body: re.sub(rb' xmlns(:\w+)?="[^"]*"|(?<=[</])\w+:', b"", body),
    lambda body: body.replace(b"\n", b"\r\n"),
    lambda body: body.decode().encode("utf-8-sig"),
    lambda body: body.decode().encode("utf-16"),
    lambda body: b'<?xml version="1.0" encoding="ISO-8859-1"?>' + body.decode().encode("latin-1", "xmlcharrefreplace"),
    lambda body: b"<!-- first --><!DOCTYPE Order>" + body,
    lambda body: body + b"<Second/>",
    lambda body: body[:-20],
]


def alter_xml(body: bytes, random: Random) -> bytes:
    root = etree.fromstring(body)
    elements = list(root.iterdescendants("*"))
    if random.random() < 0.4:
        leaves = [element for element in elements if len(element) == 0]
        random.choice(leaves).text = random.choice(ODD_TEXTS)
    if random.random() < 0.7:
        random.choice(ELEMENT_CHANGES)(random.choice(elements))
    body = etree.tostring(root, encoding="utf-8")
    if random.random() < 0.4:
        body = _insert_markup(body, random.choice(ODD_MARKUP), random)
    if random.random() < 0.1:
        return _insert_markup(body, random.choice(XML_FAULTS), random)
    return random.choice(XML_SPELLINGS)(body) if random.random() < 0.3 else body


def _insert_markup(body: bytes, markup: bytes, random: Random) -> bytes:
    place = random.choice([found.end() for found in re.finditer(b">", body)])
    return body[:place] + markup + body[place:]


def alter_json(body: bytes, random: Random) -> bytes:
    document = json.loads(body, parse_float=Decimal)
    parent, name = random.choice(list(_list_fields(document)))
    match random.choice(["text", "text", "value", "value", "absent", "repeated", "last", "case", "added"]):
        case "text":
            parent[name] = random.choice(ODD_TEXTS)
        case "value":
            parent[name] = random.choice(ODD_VALUES)
        case "absent":
            del parent[name]
        case "repeated":
            parent[name] = [parent[name]] * random.choice([1, 2])
        case "last":
            parent[name] = parent.pop(name)
        case "case":
            parent[name.swapcase()] = parent.pop(name)
        case "added":
            parent[random.choice(ODD_NAMES)] = "urn:other"
    return write_json(document)


def _list_fields(value: Any) -> Iterator[tuple[dict[str, Any], str]]:
    if isinstance(value, dict):
        for name, inner in value.items():
            yield value, name
            yield from _list_fields(inner)
    elif isinstance(value, list):
        for item in value:
            yield from _list_fields(item)


def alter_csv(body: bytes, random: Random) -> bytes:
    """Changes a row of a file with semicolons, and the ends of the lines. The header stays."""
    header, *rows = (line.split(";") for line in body.decode().splitlines())
    row = random.choice(rows)
    column = random.randrange(len(row))
    match random.choice(["text", "text", "text", "text", "quotes", "short", "line"]):
        case "text":
            row[column] = random.choice(ODD_TEXTS)
        case "quotes":
            row[column] = random.choice(ODD_CELLS)
        case "short":
            del row[column:]
        case "line":
            rows.insert(1, random.choice([header, [], [""] * len(header)]))
    end = random.choice(["\r\n", "\n", "\r"])
    text = end.join(";".join(cells) for cells in (header, *rows))
    return (text + random.choice([end, end, ""])).encode()


def alter_text(text: str, random: Random) -> str:
    """Leaves out, adds or replaces one character."""
    start = random.randrange(len(text) + 1)
    end = start + random.choice([0, 1, 1])
    return text[:start] + random.choice(["", "", "0", "3", "6", "9", " ", "-", "Z", "\n", "٣"]) + text[end:]
