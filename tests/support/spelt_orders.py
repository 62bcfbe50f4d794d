"""One order, written in each format with the spellings that senders choose. All choices follow from a seed."""

import csv
import io
import json
import random
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from zoneinfo import ZoneInfo

import msgspec
import xlsxwriter

ZONE = "Europe/Berlin"
ABSENT = sentinel("ABSENT")
READS = {
    "json": '{ read = "json" }',
    "yaml": '{ read = "yaml" }',
    "msgpack": '{ read = "msgpack" }',
    "xml": '{ read = "xml" }, { set = { body = "body.Order" } }',
    "csv": '{ read = "csv" }',
    "comma": '{ read = "csv", delimiter = ";", decimal = "," }',
    "xlsx": '{ read = "xlsx" }',
}
"""The steps after which the lines of the order are `body.rows`."""


class Plain(int):
    """A whole number that is a code: a number or a text, but with these digits."""


def make_order(seed):
    """The lines of an order. Its times are near midnight, and its days near a change of the clocks."""
    rng = random.Random(seed)
    day = rng.choice([date(2026, 10, 20), date(2026, 3, 28), date(2026, 12, 31)])
    return [
        {
            "price": Decimal(rng.choice(["100", "1000", "19.5", "0.25"])),
            "limit": Decimal(rng.choice(["500", "99", "19.5"])),
            "qty": Decimal(rng.choice(["1", "2", "4"])),
            "plant": Decimal(rng.choice(["100", "200"])),
            "zip": Plain(rng.choice([10115, 80331])),
            "code": rng.choice(["007", "0100"]),
            "name": rng.choice(["Ada Lee", "Köln", "DE"]),
            "rush": rng.random() < 0.5,
            "day": day + timedelta(days=line),
            "time": datetime(day.year, day.month, day.day, 23, 30, tzinfo=UTC) + timedelta(hours=line),
            "note": None,
        }
        for line in range(1 + seed % 3)
    ]


def spell_order(lines, format, seed):
    """The order as a sender of this format writes it."""
    rng = random.Random(f"{format} {seed}")
    has_types = format in ("json", "yaml", "msgpack", "xlsx")
    rows = [{name: _spell(value, rng, format, has_types) for name, value in line.items()} for line in lines]
    return write_rows(rows, format, rng)


def write_rows(rows, format, rng):
    """The document of a format with these values, each as it is."""
    if format in ("csv", "comma", "xlsx"):
        rows = [{name: None if value is ABSENT else value for name, value in row.items()} for row in rows]
        return _workbook(rows) if format == "xlsx" else _table(rows, ";" if format == "comma" else ",")
    rows = [{name: value for name, value in row.items() if value is not ABSENT} for row in rows]
    if format == "xml":
        return _xml(rows, rng)
    if format == "msgpack":
        floats = [
            {name: float(value) if type(value) is Decimal else value for name, value in row.items()} for row in rows
        ]
        return msgspec.msgpack.encode({"rows": floats})
    return msgspec.json.Encoder(decimal_format="number").encode({"rows": rows})  # JSON is YAML too


def _spell(value, rng, format, has_types):
    as_text = not has_types or rng.random() < 0.3
    if value is None:
        return rng.choice([ABSENT, None, "", " "])
    if type(value) is bool:
        return rng.choice([json.dumps(value), str(value).upper()]) if as_text else value
    if type(value) is Plain:
        return str(value) if as_text else int(value)
    if type(value) is Decimal:
        return _spell_number(value, rng, format, as_text)
    if type(value) is datetime:
        local = value.astimezone(ZoneInfo(ZONE))
        far = value.astimezone(timezone(timedelta(hours=-5)))
        return rng.choice([value.isoformat().replace("+00:00", "Z"), local.isoformat(), far.isoformat()])
    return value.isoformat() if type(value) is date else value


def _spell_number(value, rng, format, as_text):
    digits = rng.choice([f"{value:f}", f"{value:.2f}", f"{value:.4f}"])
    if format == "comma":
        return digits.replace(".", ",")
    digits = rng.choice([digits, digits, f"{value.normalize():e}".replace("e+", "e")])
    if as_text:
        return rng.choice([digits, digits, f" {digits} "])
    return int(digits) if digits.isdigit() else Decimal(digits)


def _xml(rows, rng):
    def element(name, value):
        if value is None:
            return f'<{name} xsi:nil="true"/>'
        unit = rng.choice(["", ' unit="EUR"']) if name == "price" else ""
        return f"<{name}{unit}>{value}</{name}>"

    lines = "".join(f"<rows>{''.join(element(*field) for field in row.items())}</rows>" for row in rows)
    return f'<Order xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance">{lines}</Order>'.encode()


def _table(rows, delimiter):
    text = io.StringIO()
    writer = csv.DictWriter(text, list(rows[0]), delimiter=delimiter)
    writer.writeheader()
    writer.writerows(rows)
    return text.getvalue().encode()


def _workbook(rows):
    data = io.BytesIO()
    with xlsxwriter.Workbook(data, {"in_memory": True}) as book:
        sheet = book.add_worksheet()
        for number, row in enumerate([list(rows[0]), *(row.values() for row in rows)]):
            sheet.write_row(number, 0, [float(cell) if type(cell) is Decimal else cell for cell in row])
    return data.getvalue()
