"""The work for a start and for one more row grows no faster than the number of rows."""

import asyncio
import sys
import threading
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

import pytest
from support import partner_rows
from support.table_bus import open_table_bus

import esb.config

CONFIG_PACKAGE = str(Path(esb.config.__file__).parent)
CONFIG = partner_rows.CONFIG.replace('http = "https://${host}/in"', 'file = "sent/${name}"').replace(
    'method = "POST"\nheaders = { Authorization = "Bearer secret:partner" }\nid_header = "Idempotency-Key"\n', ""
)
FEW = 5
MANY = 20


@contextmanager
def counting_calls():
    """Counts the calls of each function that walks the configuration, in this thread and in new ones."""
    calls = Counter()

    def count(frame, event, argument):
        if event == "call" and frame.f_code.co_filename.startswith(CONFIG_PACKAGE):
            calls[frame.f_code.co_qualname] += 1

    threading.setprofile(count)
    sys.setprofile(count)
    try:
        yield calls
    finally:
        sys.setprofile(None)
        threading.setprofile(None)


async def start_and_add_row(folder, count):
    rows = "".join(f"p{number},web,P{number},host,,\n" for number in range(count))
    files = {"lookups/partners.csv": (partner_rows.HEADER + rows).encode(), "secrets/shared": b"the-shared-secret"}
    async with open_table_bus(folder, CONFIG, files) as tables:
        draft = await tables.draft("partners.csv", name="new", template="web", id="NEW", host="host")
        submitted = await tables.act("/apply", draft)
        await tables.act("/approve", submitted["draft"], by="abe")
        assert len(tables.bus.config.rows) == count + 1


def count_calls(folder, count):
    with counting_calls() as calls:
        asyncio.run(start_and_add_row(folder, count))
    return calls


@pytest.mark.slow
def test_no_function_is_called_for_each_pair_of_rows(tmp_path):
    few = count_calls(tmp_path / "few", FEW)
    many = count_calls(tmp_path / "many", MANY)
    limit = 1.5 * MANY / FEW
    assert {name: (few[name], calls) for name, calls in many.items() if calls > max(few[name], MANY) * limit} == {}
