"""The everyday jobs that begin and end with files: their inputs, the routes of esb, and what must come out."""

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

ARTICLES = 5000
Row = dict[str, Any]
HEAD = 'esb = 2\ndefaults.owner = "bench@example.org"\n'
POLL = 'settled = "0s", every = "100ms"'
PARTNER = 'sftp = "sftp://${SFTP_USER}@${SFTP_ADDRESS}${BOX}", host_key = "${HOST_KEY}", key = "secret:key"'
DOWNLOAD = f"""
secrets.key = "file:${{KEY}}"
target.out = {{ file = "out", name = "{{source.name}}" }}
route.job = {{ from = {{ {PARTNER}, {POLL} }}, to = ["out"] }}
"""
UPLOAD = f"""
secrets.key = "file:${{KEY}}"
target.out = {{ {PARTNER}, name = "{{source.name}}", safe_to_repeat = true }}
route.job = {{ from = {{ file = "drop", {POLL} }}, to = ["out"] }}
"""
TO_LINES = 'target.out = { file = "out", name = "all.jsonl", append = true }\n'
TO_UNORDERED_LINES = 'target.out = { file = "out", name = "all.jsonl", append = true, order_by = "none" }\n'
TO_FILE = 'target.out = { file = "out", name = "{source.name}.json" }\n'
QUERY = 'statement = "SELECT label FROM labels WHERE sku = :sku", rows = "one"'
ASK_SQLITE = f'target.labels = {{ sql = "${{DATABASE}}", {QUERY} }}\n'
ASK_POSTGRESQL = f"""
secrets.db = "env:PGPASSWORD"
target.labels = {{ sql = "${{DATABASE}}", password = "secret:db", {QUERY} }}
"""
ASK_HTTP = 'target.labels = { http = "GET ${API}?sku={body.sku}" }\n'
LOOKUP = 'lookup.labels = { csv = "labels.csv", key = "sku" }\n'
MAP = """
[map.item]
id = 'body.id'
customer = 'body.customer'
sku = 'body.sku'
text = 'body.text'
country = 'body.country'
day = 'body.day'
qty = 'int(body.qty)'
price = 'decimal(body.price)'
"""
ENRICH = """
  { read = "csv" }, { split = "rows" },
  { enrich = "labels", with = { sku = 'body.sku' }, into = "body.article" },
"""
GATHER = '{ read = "csv" }, { split = "rows" }, { map = "item" }, { gather = "split" },'
SPLIT = '{ read = "xml" }, { split = "body.Stock.Item" }, { map = "item" },'
SPLIT_WITH_STEPS = """
  { read = "xml" },
  { split = "body.Stock.Item", carry = { depot = 'body.Stock.Depot' } },
  { keep = 'body.qty != "0"', reason = "sold out" },
  { map = "item" },
  { set = { "body.depot" = 'parent.depot', "body.label" = 'lookup("labels", body.sku).label' } },
"""


@dataclass(frozen=True)
class Job:
    """`given` makes the input files for a range of numbers, and `made` the JSON values that must come out for them.

    Each value is a line of `all.jsonl` if the job `appends`, and otherwise a file. `routes` has `${NAME}` for the
    addresses. The folder `box` is on the SFTP server."""

    name: str
    count: int
    routes: str
    given: Callable[[range], Mapping[str, str]]
    made: Callable[[range], list[Any]]
    server: Literal["", "sftp", "sqlite", "postgresql", "http"] = ""
    appends: bool = True
    source: Literal["drop", "box"] = "drop"
    target: Literal["out", "box"] = "out"


def route_with(steps: str) -> str:
    source = f'from = {{ file = "drop", {POLL} }}\nonce = "{{source.sha256}}"'
    return f'[route.job]\n{source}\ndo = [{steps} {{ write = "json" }}]\nto = ["out"]\n'


def list_labels() -> dict[str, str]:
    return {f"A-{number:04}": f"Label of A-{number:04}" for number in range(ARTICLES)}


def write_labels(folder: Path) -> None:
    """The lookup, as a table for esb and the floor, and as a constant for Bento."""
    labels = list_labels()
    (folder / "lookups").mkdir()
    (folder / "lookups" / "labels.csv").write_text(
        "sku,label\n" + "".join(f"{','.join(it)}\n" for it in labels.items())
    )
    (folder / "labels.blobl").write_text(f"map label {{\n  root = {json.dumps(labels)}.get(this)\n}}\n")


def labels_table() -> str:
    rows = ", ".join(map(repr, list_labels().items()))
    return f"CREATE TABLE labels (sku text PRIMARY KEY, label text); INSERT INTO labels VALUES {rows}; ANALYZE;"


def item(number: int) -> Row:
    return {
        "id": f"{number:08}",
        "customer": f"Customer {number % 811:03}",
        "sku": f"A-{number * 13 % ARTICLES:04}",
        "text": f"Screw of {number % 90 + 10} mm",
        "country": ("DE", "AT", "CH", "FR", "IT")[number % 5],
        "day": f"2026-05-{number % 31 + 1:02}",
        "qty": str(number % 10),
        "price": f"{number % 700 + 1}.75",
    }


def mapped_item(number: int) -> Row:
    row = item(number)
    return row | {"qty": int(row["qty"]), "price": float(row["price"])}


def csv_file(numbers: range) -> dict[str, str]:
    lines = [item(0).keys(), *(item(number).values() for number in numbers)]
    return {f"items-{numbers.start}.csv": "".join(f"{','.join(cells)}\n" for cells in lines)}


def xml_file(numbers: range) -> dict[str, str]:
    def element(number: int) -> str:
        return "<Item>" + "".join(f"<{name}>{text}</{name}>" for name, text in item(number).items()) + "</Item>\n"

    return {f"items-{numbers.start}.xml": f"<Stock>\n<Depot>North</Depot>\n{''.join(map(element, numbers))}</Stock>\n"}


def orders(numbers: range) -> list[list[Row]]:
    """Each has six items, which are about 1 kB."""
    return [[item(number * 6 + line) for line in range(6)] for number in numbers]


def order_files(numbers: range) -> dict[str, str]:
    return {f"order-{order[0]['id']}.json": json.dumps(order) for order in orders(numbers)}


def enriched_items(numbers: range) -> list[Row]:
    return [row | {"article": {"label": f"Label of {row['sku']}"}} for row in map(item, numbers)]


def mapped_items(numbers: range) -> list[Row]:
    return list(map(mapped_item, numbers))


def items_in_stock(numbers: range) -> list[Row]:
    return [row | {"depot": "North", "label": f"Label of {row['sku']}"} for row in mapped_items(numbers) if row["qty"]]


def enrich_job(server: Literal["sqlite", "postgresql", "http"], target: str) -> Job:
    routes = TO_UNORDERED_LINES + target + route_with(ENRICH)
    return Job(f"enrich_{server}", 2000, routes, csv_file, enriched_items, server)


JOBS = {
    job.name: job
    for job in (
        Job("sftp_download", 50, DOWNLOAD, order_files, orders, "sftp", appends=False, source="box"),
        Job("sftp_upload", 50, UPLOAD, order_files, orders, "sftp", appends=False, target="box"),
        enrich_job("sqlite", ASK_SQLITE),
        enrich_job("postgresql", ASK_POSTGRESQL),
        enrich_job("http", ASK_HTTP),
        Job(
            name="gather",
            count=8000,
            routes=TO_FILE + MAP + route_with(GATHER),
            given=csv_file,
            made=lambda numbers: [mapped_items(numbers)],
            appends=False,
        ),
        Job("xml_split", 20_000, TO_LINES + MAP + route_with(SPLIT), xml_file, mapped_items),
        Job(
            "xml_split_steps", 20_000, TO_LINES + LOOKUP + MAP + route_with(SPLIT_WITH_STEPS), xml_file, items_in_stock
        ),
    )
}
