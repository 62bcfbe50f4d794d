"""The jobs that every product does: what goes in, and what must come out. Nothing here knows a product."""

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from itertools import batched
from typing import Any, Literal

from conversions import CSV_TO_JSON, JSON_TO_XML, XML_TO_JSON, Conversion, read_document, split_id
from despatch_advices import advice, advice_without_id, target_of_advice
from load import ORDER

COUNTRIES = ("DE", "AT", "CH", "FR", "IT")
ROWS = 1000
"""Rows of one file."""
SENDERS = 8
"""Connections over MLLP. The nth message comes over connection n modulo this."""
UPDATE = (
    "MSH|^~\\&|ADMISSION|NORTH|{receiver}|NORTH|20260301083000||ADT^A08^ADT_A01|{number}|P|2.5.1\r"
    "EVN|A08|20260301083000\r"
    "PID|1||{patient}^^^NORTH^MR||{name}^Erika^M||19700101|F|||12 Main Street^^Springfield^IL^62701^USA"
    "||^PRN^PH^^1^217^5550123||EN|M||A{patient}\r"
    "NK1|1|Example^Max|SPO^Spouse^HL70063|12 Main Street^^Springfield^IL^62701^USA|^PRN^PH^^1^217^5550124\r"
    "PV1|1|I|W3^12^1^NORTH||||1234^Sample^Anna^^^Dr|||MED||||7|||1234^Sample^Anna^^^Dr|IP|V{patient}\r"
    "AL1|1|DA|70618^Penicillin^RXNORM|MO|Rash\r"
    "DG1|1||J18.9^Pneumonia, unspecified organism^I10||20260301|A\r"
    "IN1|1|PPO^Preferred provider|4711|Example Health|1 Market Street^^Chicago^IL^60601\r"
)
SALE_COLUMNS = {
    "id": "bigint", "customer": "text", "country": "text", "sku": "text", "qty": "integer", "price": "numeric(10, 2)",
    "sold_on": "date", "note": "text",
}  # fmt: skip


def read_json(body: bytes) -> tuple[int, object]:
    values = json.loads(body)
    return int(values["id"]), values


def read_csv(body: bytes) -> tuple[int, object]:
    return int(body.partition(b",")[0]), body


def read_hl7(body: bytes) -> tuple[int, object]:
    return int(body.split(b"|", 10)[9]), body


@dataclass(frozen=True)
class Job:
    """`queues` are those that are filled, `source` where it begins, `place` says where the nth message must come out,
    `made` what it must be. `read` gives the number and the content of a message that came out. Messages with the same
    `key` must come out in the order of their numbers.

    `count` messages are measured after `warm` others. They come over `senders` connections. A job that is `like`
    another one has the routes of that one. The benchmark starts its `server`; in PostgreSQL the `queues` are tables."""

    name: str
    about: str
    source: Literal["queue", "http", "file", "mllp", "kafka"]
    queues: tuple[str, ...]
    given: Callable[[int], bytes]
    place: Callable[[int], str]
    made: Callable[[int], object]
    read: Callable[[bytes], tuple[int, object]] = read_json
    key: Callable[[int], int] | None = None
    count: int = field(kw_only=True)
    warm: int = field(kw_only=True)
    warm_s: float = field(default=0.0, kw_only=True)
    """The warm-up is repeated until it has lasted so long, because esb starts its planners only under lasting load."""
    senders: int = 0
    media_type: str = "application/json"
    """Of the requests over HTTP."""
    like: str = ""
    server: Literal["rabbitmq", "kafka", "postgres"] = "rabbitmq"

    @property
    def routes(self) -> str:
        """The name of its files."""
        return self.like or self.name


def _country(number: int) -> str:
    return COUNTRIES[number % len(COUNTRIES)]


def _total(number: int) -> float:
    return 12_000.5 if number % 10 == 0 else 1499.5


def order(number: int) -> bytes:
    """An order of 15 lines, 2 kB of XML."""
    text = ORDER.replace("{id}", str(number)).replace("<Country>DE<", f"<Country>{_country(number)}<")
    return text.replace("<Total>1499.50<", f"<Total>{_total(number):.2f}<").encode()


def order_as_json(number: int) -> Mapping[str, Any]:
    return {
        "id": str(number),
        "country": _country(number),
        "customer": "Example GmbH",
        "total": _total(number),
        "lines": [{"sku": f"A-{line}", "qty": line, "price": 19.9} for line in range(1, 16)],
    }


def shop_order(number: int) -> bytes:
    """The same order as a shop posts it: JSON of another shape, 2 kB."""
    made = order_as_json(number)
    lines = [{**line, "text": f"Screw, galvanised, {line['qty']} mm"} for line in made["lines"]]
    customer = {"name": made["customer"], "city": "Berlin"}
    return json.dumps({**made, "customer": customer, "lines": lines, "note": "x" * 400}).encode()


def queue_of_order(number: int) -> str:
    if _total(number) >= 10_000:
        return "big"
    return "local" if _country(number) in ("DE", "AT", "CH") else "rest"


def row(number: int) -> bytes:
    return f"{number},{_country(number)},{number % 7},19.90\n".encode()


def row_as_json(number: int) -> Mapping[str, Any]:
    return {"id": str(number), "country": _country(number), "qty": str(number % 7), "price": "19.90"}


def sale(number: int) -> bytes:
    """A row with the `SALE_COLUMNS`, 87 bytes."""
    customer = f"Customer {number % 5000:04} GmbH,{_country(number)}"
    article = f"A-{number % 9973:05},{number % 7 + 1},{number % 900 + 100}.{number % 97:02}"
    note = f"Deliver to gate {number % 40:02} before noon"
    return f"{number},{customer},{article},2026-03-{number % 28 + 1:02},{note}\n".encode()


def files(job: Job, numbers: Iterable[int]) -> list[bytes]:
    """The rows as CSV files of `ROWS` each, or as one file for the database."""
    rows = list(map(job.given, numbers))
    if job is FILE_TO_SQL:
        return [f"{','.join(SALE_COLUMNS)}\n".encode() + b"".join(rows)]
    return [b"id,country,qty,price\n" + b"".join(batch) for batch in batched(rows, ROWS, strict=False)]


def patient(number: int) -> int:
    """One of 1,000 patients. Each has one connection, which sends four of the patient's messages in a row."""
    return 700_000 + number // (4 * SENDERS) % 125 * SENDERS + number % SENDERS


def update(number: int) -> bytes:
    """An ADT^A08 of eight segments."""
    return UPDATE.format(number=number, patient=patient(number), receiver="BUS", name="Example").encode()


def update_for_lab(number: int) -> bytes:
    """The same with another MSH-5, and PID-5.1 in capitals."""
    return UPDATE.format(number=number, patient=patient(number), receiver="LAB", name="EXAMPLE").encode()


def over_http(name: str, about: str, conversion: Conversion, media_type: str) -> Job:
    return Job(
        name=name,
        about=f"HTTP to HTTP: {about}",
        source="http",
        queues=(),
        given=conversion.given,
        place=lambda number: "sink",
        made=conversion.made,
        read=read_document,
        count=1000,
        warm=200,
        warm_s=10.0,
        senders=64,
        media_type=media_type,
    )


ORDER_TO_JSON = over_http("order_to_json", "an order of 50 lines from XML to JSON", XML_TO_JSON, "application/xml")
TABLE_ROUTING = replace(
    ORDER_TO_JSON,
    name="table_routing",
    about="HTTP to HTTP: a despatch advice goes on unchanged to one of three targets, by a table of 2,000 rows",
    given=advice,
    place=target_of_advice,
    made=advice_without_id,
    read=split_id,
)
DOCUMENT_JOBS = (
    ORDER_TO_JSON,
    # Its plans are cheap. With the pauses between small rounds, its planners would start only while the clock runs.
    replace(over_http("order_to_xml", "that order from JSON to XML", JSON_TO_XML, "application/json"), warm=6000),
    over_http("wide_csv", "100 rows of 30 columns from CSV to JSON", CSV_TO_JSON, "text/csv"),
    TABLE_ROUTING,
    replace(
        ORDER_TO_JSON,
        name="order_from_queue",
        about="RabbitMQ to RabbitMQ: that order from XML to JSON",
        source="queue",
        queues=("converted",),
        place=lambda number: "converted",
        senders=0,
    ),
)
FROM_QUEUE = Job(
    "from_queue", "RabbitMQ to RabbitMQ: XML in, routed by content to three queues, JSON out",
    "queue", ("big", "local", "rest"), order, queue_of_order, order_as_json, count=25_000, warm=6000, warm_s=10.0,
)  # fmt: skip
FULL_STORE = replace(FROM_QUEUE, name="from_queue_full", about="the same with a full store", like="from_queue")
FROM_MLLP = Job(
    "from_mllp", "MLLP to MLLP: HL7 acknowledged when it is kept, two fields changed, in order by patient",
    "mllp", tuple(f"kept-{lane}" for lane in range(SENDERS)), update, lambda number: "sink", update_for_lab,
    read_hl7, patient, count=4000, warm=8000, senders=SENDERS,
)  # fmt: skip
FILE_TO_SQL = Job(
    "file_to_sql", "a file to PostgreSQL: CSV of eight columns, a row of the table for each line",
    "file", ("sales",), sale, lambda number: "sales", sale, read_csv, count=100_000, warm=10_000, server="postgres",
)  # fmt: skip
JOBS = {
    job.name: job
    for job in (
        *DOCUMENT_JOBS,
        FROM_QUEUE,
        FULL_STORE,
        Job(
            "from_kafka", "Kafka to Kafka: XML in, routed by content to three topics, JSON out",
            "kafka", ("big", "local", "rest"), order, queue_of_order, order_as_json, count=25_000, warm=6000,
            warm_s=10.0, server="kafka",
        ),
        Job(
            "from_http", "HTTP to HTTP: JSON posted, answered when it is kept, JSON of another shape posted on",
            "http", ("kept",), shop_order, lambda number: "sink", order_as_json, count=10_000, warm=8000, senders=64,
        ),
        Job(
            "from_file", f"files to RabbitMQ: CSV of {ROWS:,} rows each, a JSON message a row",
            "file", ("rows",), row, lambda number: "rows", row_as_json, count=60_000, warm=10_000,
        ),
        FILE_TO_SQL,
        FROM_MLLP,
        replace(
            FROM_MLLP, name="from_mllp_one", about="the same from one connection", like="from_mllp", senders=1,
            count=2500, warm=6000,
        ),
    )
}  # fmt: skip
