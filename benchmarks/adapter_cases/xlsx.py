"""The format `xlsx` against openpyxl, which reads, and xlsxwriter, which writes. The figures are rows a second of
processor time. A workbook has ten rows of eight cells for each of `count`."""

import time
from collections.abc import Callable
from datetime import date, timedelta
from decimal import Decimal
from io import BytesIO
from typing import Any

import openpyxl
import xlsxwriter
from esb_plugins.formats.xlsx.codec import XlsxCodec
from esb_plugins.formats.xlsx.options import Options


def order(number: int) -> dict[str, Any]:
    return {
        "order": f"A-{number}",
        "customer": f"Customer {number % 500}",
        "zip": f"{number % 9000:05}",
        "city": "Dresden",
        "qty": number % 40,
        "price": Decimal(number % 100_000).scaleb(-2),
        "due": date(2026, 1, 1) + timedelta(days=number % 365),
        "paid": number % 3 == 0,
    }


def write_bare(rows: list[dict[str, Any]]) -> bytes:
    file = BytesIO()
    options = {"in_memory": True, "strings_to_formulas": False, "strings_to_urls": False}
    with xlsxwriter.Workbook(file, options | {"default_date_format": "yyyy-mm-dd"}) as book:
        sheet = book.add_worksheet()
        sheet.write_row(0, 0, list(rows[0]))
        for line, row in enumerate(rows, 1):
            sheet.write_row(line, 0, row.values())
    return file.getvalue()


def read_bare(body: bytes) -> list[dict[str, Any]]:
    book = openpyxl.load_workbook(BytesIO(body), read_only=True, data_only=True)
    lines = book.active.values
    names = next(lines)
    return [dict(zip(names, line, strict=True)) for line in lines]


def rate(count: int, job: Callable[[], object]) -> float:
    begun = time.process_time()
    job()
    return count / (time.process_time() - begun)


async def measure(count: int) -> dict[str, tuple[float, float]]:
    rows, codec = [order(number) for number in range(10 * count)], XlsxCodec(Options())
    body = write_bare(rows)
    jobs: dict[str, tuple[Callable[[], object], Callable[[], object]]] = {
        "read": (lambda: codec.decode(body), lambda: read_bare(body)),
        "read with a split": (lambda: list(codec.parts([body], "rows")), lambda: read_bare(body)),
        "write": (lambda: codec.encode(rows), lambda: write_bare(rows)),
    }
    return {name: (rate(len(rows), ours), rate(len(rows), bare)) for name, (ours, bare) in jobs.items()}
