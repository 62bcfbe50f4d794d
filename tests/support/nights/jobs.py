"""The jobs with nightly lists. Each knows its page, its tables and its files, and has a plain model of the result."""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import ClassVar, NamedTuple

from support.documents import blocks
from support.paths import ROOT

BAD_FOR_MAP, BAD_FOR_DATABASE = "many", "-1"
LAST_SKU = "the-last"
"""Each list ends with this article, so a proxy can tell that the end of a list has passed."""
GENERATED = {"sqlite": "integer", "postgresql": "serial", "mariadb": "integer AUTO_INCREMENT"}

Account = dict[str, int]
Units = dict[str, list[str]]
"""The sorted lines of a result, by the unit that a reader must see whole."""


class Row(NamedTuple):
    day: str
    sku: str
    value: str

    @property
    def is_bad(self) -> bool:
        return self.value in (BAD_FOR_MAP, BAD_FOR_DATABASE)


class List(NamedTuple):
    """With `broken` the file ends in the middle of that further row."""

    rows: Sequence[Row]
    broken: Row | None = None

    def with_value(self, at: int, value: str) -> List:
        return List([*self.rows[:at], self.rows[at]._replace(value=value), *self.rows[at + 1 :]])

    def has(self, value: str) -> bool:
        return any(row.value == value for row in self.rows)


def make_list(version: int, size: int) -> List:
    """Each version drops three articles, adds three, and changes a third of the values. It has two of three days."""
    numbers = range(3 * version, 3 * version + size - 1)
    rows = [Row(f"2026-03-0{(version + n % 2) % 3 + 1}", f"A-{n:05}", str(1 + n + (version + n) // 3)) for n in numbers]
    return List([*rows, Row(rows[0].day, LAST_SKU, str(version + 1))])


class Job:
    """`rows` is the model. `edits` are the changes to the configuration of the page, apart from the login."""

    page: ClassVar[str]
    tables: ClassVar[str]
    query: ClassVar[str]
    edits: ClassVar[dict[str, str]] = {}
    size = 1100
    """More than one piece of a list, and more than two parts or pages."""
    suffix = "csv"
    moments: Sequence[Sequence[str]] = ([LAST_SKU], [LAST_SKU, "COMMIT"])
    """The moments for a fault. Each is reached when these words have passed between the bus and the database."""

    def __init__(self) -> None:
        self.rows: list[Row] = []

    def config(self) -> str:
        page = ROOT / "docs" / "tasks" / "jobs" / f"{self.page}.md"
        text = next(block.text for block in blocks(page) if block.file == "routes.toml")
        for old, new in self.edits.items():
            assert old in text, f"{page} no longer has {old}"
            text = text.replace(old, new)
        return text

    def encode(self, sent: List) -> bytes:
        raise NotImplementedError

    def take(self, sent: List) -> Account | None:
        """Changes the model. Returns the account of the file, or None if the file is quarantined before any row."""
        raise NotImplementedError

    def name_of_bad(self, at: int, value: str) -> str:
        """A pattern for the words by which a reason points to the bad row at this index."""
        return f"line {at + 2}"

    def lines(self) -> list[str]:
        """The result of `query` by the model."""
        raise NotImplementedError

    def units(self, lines: Iterable[str]) -> Units:
        return {"all": sorted(lines)}


def _csv(header: str, lines: Iterable[str], end: str) -> bytes:
    return "\n".join([header, *lines, end]).encode()


def _by_first_cell(lines: Iterable[str]) -> Units:
    units = defaultdict(list)
    for line in sorted(lines):
        units[line.partition("|")[0]].append(line)
    return dict(units)


def _upsert(old: Sequence[Row], new: Sequence[Row]) -> list[Row]:
    return [*{row.sku: row for row in (*old, *new) if not row.is_bad}.values()]


def _row_by_row(rows: Sequence[Row]) -> Account:
    held = sum(row.is_bad for row in rows)
    return {"read": len(rows), "delivered": len(rows) - held, "held": held}


class ReplaceDays(Job):
    page = "replace-a-table"
    tables = "CREATE TABLE sales (day date, sku varchar(20), pieces integer CHECK (pieces > 0))"
    query = "SELECT day, sku, pieces FROM sales"

    def encode(self, sent: List) -> bytes:
        return _csv("Day,Article,Pieces", map(",".join, sent.rows), f"{sent.broken.day},A-" if sent.broken else "")

    def take(self, sent: List) -> Account | None:
        if sent.broken or sent.has(BAD_FOR_MAP):
            return None
        others, count = self._others(sent), len(sent.rows)
        old, new = (Counter(row.day for row in rows) for rows in (self.rows, sent.rows))
        has_short_day = type(self) is ReplaceDays and any(2 * new[day] < old[day] for day in new)
        if sent.has(BAD_FOR_DATABASE) or has_short_day or 2 * count < len(self.rows) - len(others):
            return {"read": count, "held": count}
        self.rows = [*others, *sent.rows]
        return {"read": count, "delivered": count}

    def _others(self, sent: List) -> list[Row]:
        days = {row.day for row in sent.rows}
        return [row for row in self.rows if row.day not in days]

    def lines(self) -> list[str]:
        return ["|".join(row) for row in self.rows]


class ReplaceAll(ReplaceDays):
    edits: ClassVar = {'replace = ["day"]': 'replace = "all"'}

    def _others(self, sent: List) -> list[Row]:
        return []


class KeepEqual(Job):
    page = "keep-a-table-equal"
    tables = "CREATE TABLE prices (sku varchar(20) PRIMARY KEY, price decimal(9) CHECK (price > 0))"
    query = "SELECT sku, price FROM prices"
    edits: ClassVar = {'split = "rows"': 'split = "rows", size = 25'}
    size = 60
    """Three small parts, because an upsert on MariaDB takes two statements for each row."""
    moments = (*Job.moments, ["DROP TABLE"], ["DROP TABLE", "COMMIT"])

    def encode(self, sent: List) -> bytes:
        return _csv("Article,Price", (f"{row.sku},{row.value}" for row in sent.rows), "A-" if sent.broken else "")

    def take(self, sent: List) -> Account | None:
        self.rows, listed = _upsert(self.rows, sent.rows), {row.sku for row in sent.rows}
        if not sent.broken and 2 * len(sent.rows) >= len(self.rows):
            self.rows = [row for row in self.rows if row.sku in listed]
        return _row_by_row([*sent.rows, *([sent.broken._replace(value=BAD_FOR_MAP)] if sent.broken else [])])

    def lines(self) -> list[str]:
        return [f"{row.sku}|{row.value}" for row in self.rows]

    def units(self, lines: Iterable[str]) -> Units:
        return _by_first_cell(lines)


class HeadAndLines(Job):
    """A row is an order with one to three lines. The last line has the value, so a refusal must undo the others."""

    page = "head-and-lines"
    tables = """CREATE TABLE orders (id GENERATED PRIMARY KEY, number varchar(20) UNIQUE, customer varchar(20));
        CREATE TABLE order_lines (order_id integer, sku varchar(20), quantity integer CHECK (quantity > 0),
        FOREIGN KEY (order_id) REFERENCES orders (id))"""
    query = "SELECT number, customer, sku, quantity FROM orders LEFT JOIN order_lines ON order_id = id"
    edits: ClassVar = {
        '{ read = "json" }': '{ read = "json" }, { split = "body" }, { map = "order" }, { write = "json" }',
        "[route.orders]": """[map]
order = { number = 'body.number', customer = 'body.customer', lines = { each = 'body.lines', map = "line" } }
line = { sku = 'item.sku', quantity = 'int(item.quantity)' }
[route.orders]""",
    }
    size = 18
    suffix = "json"

    def encode(self, sent: List) -> bytes:
        orders = [
            {"number": row.sku, "customer": f"C{row.value}", "lines": self._order_lines(row)} for row in sent.rows
        ]
        text = json.dumps(orders, indent=1)
        return (text[:-1] + ', {"number": "A-' if sent.broken else text).encode()

    def name_of_bad(self, at: int, value: str) -> str:
        return "map.line.quantity" if value == BAD_FOR_MAP else "item 3 of lines"

    def _order_lines(self, row: Row) -> list[dict[str, str]]:
        quantities = ["1"] * (2 if row.is_bad else int(row.value) % 3) + [row.value]
        return [{"sku": f"item-{at}", "quantity": quantity} for at, quantity in enumerate(quantities)]

    def take(self, sent: List) -> Account | None:
        self.rows = _upsert(self.rows, sent.rows)
        return _row_by_row(sent.rows)

    def lines(self) -> list[str]:
        lines = ((row, line) for row in self.rows for line in self._order_lines(row))
        return [f"{row.sku}|C{row.value}|{line['sku']}|{line['quantity']}" for row, line in lines]

    def units(self, lines: Iterable[str]) -> Units:
        return _by_first_cell(lines)


class Export(Job):
    """The list is in the database, and the result is the file. The bad rows have a letter that the encoding of the file
    lacks, and a number for which the view fails."""

    page = "export-a-query"
    tables = """CREATE TABLE goods (sku varchar(20) PRIMARY KEY, quantity bigint, price decimal(9,1));
        CREATE VIEW stock AS SELECT sku, abs(quantity) AS quantity, price FROM goods"""
    edits: ClassVar = {
        'export = { cron = "0 2 * * *",': 'every = "400ms"\nexport = {',
        "stock-{today}.csv": "stock.csv",
    }
    moments = ([LAST_SKU],)

    def encode(self, sent: List) -> bytes:
        """The statements that put the list into the database."""
        bad = {BAD_FOR_MAP: "('A-\N{GREEK CAPITAL LETTER OMEGA}', 1, 1)", BAD_FOR_DATABASE: f"('B', {-(2**63)}, 1)"}
        values = ",".join(bad.get(row.value, f"('{row.sku}', {row.value}, {row.value}.5)") for row in sent.rows)
        return f"BEGIN; DELETE FROM goods; INSERT INTO goods VALUES {values}; COMMIT".encode()

    def take(self, sent: List) -> Account | None:
        if any(row.is_bad for row in sent.rows):
            return None
        self.rows = [*sent.rows]
        return {}

    def name_of_bad(self, at: int, value: str) -> str:
        return r"row \d+ sku: U\+03A9" if value == BAD_FOR_MAP else "overflow|out of range"

    def lines(self) -> list[str]:
        lines = [f"{row.sku};{row.value};{row.value},5" for row in self.rows]
        return ["sku;quantity;price", *lines] if lines else []

    def units(self, lines: Iterable[str]) -> Units:
        """The order of the lines counts."""
        return {"all": [*lines]}


JOBS = (ReplaceDays, KeepEqual, HeadAndLines, ReplaceAll, Export)
