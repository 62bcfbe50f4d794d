"""Seeded documents and steps for each format that can be read in several ways. The documents are valid: their fields
come in any order, some are absent, and their lists have no item, one, or several."""

import json
from collections.abc import Callable, Mapping, Sequence
from io import BytesIO
from random import Random
from typing import Any, NamedTuple
from xml.sax.saxutils import escape, quoteattr

import fastavro
import msgspec
from support.workbooks import workbook

TEXTS = ("A", "B7", "x y", "ä€", "a&b<c", 'q"t', "0012", "1.50")
FILES = {
    "row.toml": 'field = [{ name = "sku", width = 4 }, { name = "n", width = 1 }]',
    "row.cpy": "       01 ITEM.\n         05 SKU PIC X(4).\n         05 N PIC 9.\n",
}
_ROW = {"type": "record", "name": "R", "fields": [{"name": "sku", "type": "string"}, {"name": "n", "type": "int"}]}


class Kind(NamedTuple):
    """Documents of one layout. `values` are expressions over a whole document, which has a list at `path`. `edits` are
    the paths of texts. `options` are those of the read."""

    format: str
    make: Callable[[Random], bytes]
    path: str
    values: Sequence[str]
    options: str = ""
    edits: Sequence[str] = ()


def _count(chance: Random) -> int:
    return chance.choice((0, 1, 1, 2, 2, 3, 5))


def _shuffled(chance: Random, fields: Mapping[str, Any], optional: Mapping[str, Any] = {}) -> dict[str, Any]:
    items = [*fields.items(), *(item for item in optional.items() if chance.random() < 0.6)]
    return dict(chance.sample(items, len(items)))


def _rows(chance: Random, texts: Sequence[str] = TEXTS) -> list[dict[str, Any]]:
    return [{"sku": chance.choice(texts), "n": chance.randrange(10)} for _ in range(_count(chance))]


def _order(chance: Random) -> dict[str, Any]:
    lines = [_shuffled(chance, row) for row in _rows(chance)]
    optional = {chance.choice(("cur", "cur", "cur", "CUR")): "USD", "notes": chance.sample(TEXTS, _count(chance))}
    return _shuffled(chance, {"no": chance.choice(TEXTS), "lines": lines}, optional)


def _tree(chance: Random, *, has_several: bool) -> dict[str, Any]:
    order = [_order(chance) for _ in range(_count(chance))] if has_several else _order(chance)
    around = _shuffled(chance, {"id": chance.choice(TEXTS), "order": order}, {"end": {"sum": chance.randrange(99)}})
    return {"doc": around}


def _element(chance: Random, name: str, value: Any, gap: str, is_sorted: bool) -> list[str]:
    if isinstance(value, list):
        return [text for item in value for text in _element(chance, name, item, gap, is_sorted)]
    if not isinstance(value, dict):
        return [f"<{name}>{escape(str(value))}</{name}>"]
    keys = sorted(value) if is_sorted else value
    children = [text for key in keys for text in _element(chance, key, value[key], gap, is_sorted)]
    if chance.random() < 0.3 and not is_sorted:
        chance.shuffle(children)
    return [f"<{name} at={quoteattr(chance.choice(TEXTS[:4]))}>{gap}{gap.join(children)}</{name}>"]


def _xml(chance: Random) -> bytes:
    """Most documents have their elements in one order, because no shape is learned from the others."""
    tree = _tree(chance, has_several=chance.random() < 0.7)
    gap = chance.choice(("", "", "", "\n", "\r\n ", "<!---->"))
    (root,) = _element(chance, "doc", tree["doc"], gap, is_sorted=chance.random() < 0.7)
    return (chance.choice(("", '<?xml version="1.0"?>\n')) + root).encode()


def _table(chance: Random, *, has_foot: bool) -> list[list[Any]]:
    names, rows = chance.sample(("sku", "n"), 2), _rows(chance)
    if has_foot:
        rows.append({"sku": "Z", "n": 1})
    elif len(rows) > 1:  # blocks begin behind the first 20 rows
        rows += [{"sku": "Z", "n": at} for at in range(22)]
    return [names, *([row[name] for name in names] for row in rows), *([["Sum", len(rows)]] if has_foot else [])]


def _csv(chance: Random, *, has_foot: bool) -> bytes:
    lines = [*([["H", chance.choice(TEXTS), ""]] if has_foot else []), *_table(chance, has_foot=has_foot)]
    cells = [[str(cell) if '"' not in str(cell) else '"q""t"' for cell in line] for line in lines]
    end = chance.choice(("\n", "\r\n"))
    return "".join(",".join(line) + end for line in cells).encode()


def _records(chance: Random, end: str, encoding: str) -> bytes:
    return "".join(f"{row['sku']:4}{row['n']}{end}" for row in _rows(chance, TEXTS[:3])).encode(encoding)


def _avro(chance: Random) -> bytes:
    fastavro.writer(file := BytesIO(), _ROW, _rows(chance), sync_interval=8, sync_marker=b"0" * 16)
    return file.getvalue()


def _hl7_message(chance: Random) -> str:
    results = [f"OBX|{at}|ST|{row['sku']}^x||{row['n']}" for at, row in enumerate(_rows(chance, TEXTS[:4]), 1)]
    head = f"MSH|^~\\&|A|B|C|D|20260101||ORU^R01|{chance.randrange(99)}|P|2.5"
    note = chance.choice(([], ["NTE|1||a\\T\\b~c|"]))
    return "".join(f"{segment}\r" for segment in (head, f"PID|1||{chance.randrange(99)}||Lee^Jo", *results, *note))


def _hl7_file(chance: Random) -> bytes:
    counts = [_count(chance) for _ in range(_count(chance))]
    batches = "".join(
        f"BHS|^~\\&|b{at}\r{''.join(_hl7_message(chance) for _ in range(count))}BTS|{count}\r"
        for at, count in enumerate(counts)
    )
    if not batches:
        return "".join(_hl7_message(chance) for _ in range(chance.randint(1, 2))).encode()
    return (f"FHS|^~\\&|f\r{batches}FTS|{len(counts)}\r" if chance.random() < 0.5 else batches).encode()


def _edifact(chance: Random) -> bytes:
    def interchange(number: int) -> str:
        lines = [[f"LIN+{row['n']}++{row['sku']}'" for row in _rows(chance, TEXTS[:3])] for _ in range(number)]
        messages = "".join(
            f"UNH+{at}+ORDERS:D:96A:UN'BGM+220+A{chance.randrange(99)}'{''.join(own)}UNT+{len(own) + 3}+{at}'"
            for at, own in enumerate(lines, 1)
        )
        return f"UNB+UNOC:3+S{chance.randrange(9)}+MILL+260301:0930+7'{messages}UNZ+{number}+7'"

    return "".join(interchange(chance.choice((1, 1, 3))) for _ in range(chance.choice((1, 1, 2)))).encode()


def _x12(chance: Random) -> bytes:
    counts = [chance.choice((1, 1, 3)) for _ in range(chance.choice((1, 1, 2)))]
    groups = "".join(
        f"GS*PO*S{number}*MILL*20260301*0930*{number}*X*004010~"
        + "".join(f"ST*850*000{at}~BEG*00*SA*A{chance.randrange(99)}~SE*3*000{at}~" for at in range(1, count + 1))
        + f"GE*{count}*{number}~"
        for number, count in enumerate(counts, 1)
    )
    head = "ISA*00*          *00*          *ZZ*SHOP           *ZZ*MILL           *260301*0930*U*00401*000000007*0*P*:~"
    return f"{head}{groups}IEA*{len(counts)}*000000007~".encode()


def _astm(chance: Random, most: int) -> bytes:
    def message() -> str:
        patients = "".join(f"P|{at}||{row['sku']}\r" for at, row in enumerate(_rows(chance, TEXTS[:3]), 1))
        return f"H|\\^&|||A{chance.randrange(9)}\r{patients}L|1|N\r"

    return "".join(message() for _ in range(chance.randint(1, most))).encode()


def _json(chance: Random, tree: Any) -> bytes:
    return json.dumps(tree, ensure_ascii=chance.random() < 0.3, indent=chance.choice((None, 1))).encode()


_OF_ORDERS = (
    "body.doc.id", "body.doc.order.no", 'default(body.doc.order.cur, "EUR")', "has(body.doc.end)",
    "default(body.doc.end.sum, 0)", 'body.doc.id + "/" + body.doc.order.no', "default(body.doc.order.notes, [])",
    "size(body.doc.order.lines)", "body.doc.order.lines[*].n", "has(body.doc.order) ? body.doc.order.no : 0",
    "body.doc.order", "body", "size(raw)", "body.doc.order.?cur.orValue(0)", "body.doc.order.cur",
    "size(body.doc.order.notes)", "body.doc.order.notes.map(note, [note, body.doc.id])",
)  # fmt: skip
_OF_XML = ('body.doc.order["@at"]', 'body.doc["@at"]', 'xpath("count(//lines)")', "body.doc.order[*].no")
_OF_ROWS = ("size(body.rows)", "body.rows[0]", "has(body.rows)", "size(raw)", "body", 'default(body.other, "-")')
_OF_FOOT = ("source.foot", "source.foot[0][1]", *_OF_ROWS)
_OF_BATCHES = (
    'default(body.BHS.3, "-")', 'default(body.BTS.1, "-")', "has(body.FTS)", 'hl7(body, "BHS-3")', "body.FHS.3",
    "size(body.messages)", "body.MSH.10",
)  # fmt: skip
_OF_HL7 = ("body.MSH.10", "body.PID.5.1", 'hl7(body, "PID-3")', 'default(body.NTE, "-")', "body.OBX[*].5", "body")
_OF_EDI = ("size(body.messages)", "body.messages[0].interchange.sender", "body.faults", "body.messages[*].reference")
_LINES = "body.doc.order.lines"
_ENCODERS: Mapping[str, Callable[[Random, Any], bytes]] = {
    "json": _json,
    "yaml": _json,
    "msgpack": lambda chance, tree: msgspec.msgpack.encode(tree),
}


def _tree_kind(format: str, *, has_several: bool) -> Kind:
    def make(chance: Random) -> bytes:
        return _ENCODERS[format](chance, _tree(chance, has_several=has_several))

    return Kind(format, make, _LINES, _OF_ORDERS, edits=["body.doc.id"])


def _lines(chance: Random, line: Callable[[Any], bytes]) -> bytes:
    return b"".join(line(_shuffled(chance, row)) for row in _rows(chance)) or line({"sku": "A"})


KINDS: Mapping[str, Kind] = {
    **{format: _tree_kind(format, has_several=False) for format in _ENCODERS},
    **{f"{format} orders": _tree_kind(format, has_several=True) for format in _ENCODERS},
    "xml": Kind("xml", _xml, _LINES, (*_OF_ORDERS, *_OF_XML), edits=["body.doc.id"]),
    "xml arrays": Kind("xml", _xml, _LINES, (*_OF_ORDERS, *_OF_XML), ', arrays = ["doc.order", "doc.order.notes"]',
                       ["body.doc.id"]),
    "jsonl": Kind("jsonl", lambda chance: _lines(chance, lambda row: json.dumps(row).encode() + b"\n"), "rows", _OF_ROWS),
    "csv": Kind("csv", lambda chance: _csv(chance, has_foot=False), "rows", ("source.foot", *_OF_ROWS)),
    "csv foot": Kind("csv", lambda chance: _csv(chance, has_foot=True), "rows", ("source.head", *_OF_FOOT),
                     ", head = 1, foot = 1"),
    "xlsx": Kind("xlsx", lambda chance: workbook(_table(chance, has_foot=True)), "rows", _OF_FOOT, ", foot = 1"),
    "text": Kind("text", lambda chance: _records(chance, "\n", "utf-8"), "rows", _OF_ROWS, ", many = true"),
    "fixed": Kind("fixed", lambda chance: _records(chance, "\n", "utf-8"), "rows", _OF_ROWS, ', layout = "row.toml"'),
    "copybook": Kind("copybook", lambda chance: _records(chance, "", "cp500"), "rows", _OF_ROWS,
                     ', layout = "row.cpy", encoding = "cp500"'),
    "avro": Kind("avro", _avro, "rows", _OF_ROWS),
    "hl7": Kind("hl7", lambda chance: _hl7_message(chance).encode(), "body.OBX", _OF_HL7, edits=["body.PID.5.1"]),
    "hl7 batches": Kind("hl7", _hl7_file, "body.messages", _OF_BATCHES, edits=["body.MSH.5"]),
    "edifact": Kind("edifact", _edifact, "body.messages", ('edi(body.messages[0], "BGM.2")', *_OF_EDI)),
    "x12": Kind("x12", _x12, "body.messages", ('edi(body.messages[0], "BEG.3")', *_OF_EDI)),
    "astm": Kind("astm", lambda chance: _astm(chance, 1), "body.P", ("body.H.5", "body.L", "size(body.P)")),
    "astm messages": Kind("astm", lambda chance: _astm(chance, 3), "body.messages", ("size(body.messages)", "body.H.5")),
}  # fmt: skip
