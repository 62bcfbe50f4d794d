"""An empty binary value stays a value, and an empty cell of a file becomes NULL, on each way into a table."""

from pathlib import Path

import pytest
from support.file_bus import file_bus
from support.servers.databases import sqlite_file
from support.waiting import until

from esb import Incoming

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.copy]
sql = "URL"
TARGET
[route.r]
from = { memory = "in" }
do = [STEPS]
to = ["copy"]
"""
TARGETS = {
    "upsert": 'table = "t"\nupsert = "id"',
    "replace": 'table = "t"\nreplace = "all"',
    "statement": 'statement = "INSERT INTO t VALUES (:id, :data)"',
}
INPUTS = {
    "csv": (b"id,data\n1,\n2,\n", '{ read = "csv", types = { id = "int" } }, { split = "rows" }', "null"),
    "json": (b'[{"id": 1, "data": ""}, {"id": 2, "data": ""}]', '{ read = "json" }, { split = "body" }', "0"),
}


@pytest.mark.slow
@pytest.mark.parametrize("target", TARGETS)
@pytest.mark.parametrize("format", INPUTS)
async def test_only_an_empty_cell_is_null_in_a_binary_column(tmp_path: Path, format: str, target: str) -> None:
    body, steps, length = INPUTS[format]
    server = sqlite_file(tmp_path / "copy.db")
    server.run("CREATE TABLE t (id integer PRIMARY KEY, data blob)")
    text = CONFIG.replace("URL", server.url).replace("TARGET", TARGETS[target])
    async with file_bus(tmp_path, text.replace("STEPS", steps + ', { write = "json" }')) as bus:
        await bus.inbound.inject("r", Incoming(body=body))
        await until(lambda: len(server.run("SELECT id FROM t")) == 2)
    assert server.run("SELECT coalesce(length(data), 'null') FROM t") == [length, length]


READ = {"csv": '{ read = "csv" }', "json": '{ read = "json" }'}
SPLIT = {"csv": '{ split = "rows" }', "json": '{ split = "body" }'}
GATHER = '{ gather = "split" }'
ENRICH = '{ enrich = "route:echo", with = "1", into = "local.found" }'
DETOURS = {
    "gather": f"READ, SPLIT, {GATHER}",
    "gather, enrich": f"READ, SPLIT, {GATHER}, {ENRICH}",
    "resequence": 'READ, SPLIT, { resequence = "{body.id}", gap = "1s" }',
    "enrich": f"READ, SPLIT, {ENRICH}",
    "map, split, enrich": f'READ, {{ map = "FORMAT" }}, {{ split = "body.all" }}, {ENRICH}',
    "next route": 'READ, SPLIT, { write = "json" } | { read = "json" }',
    "next route, enrich": f'READ, SPLIT, {{ write = "json" }} | {{ read = "json" }}, {ENRICH}',
}
OTHER_PARTS = """
[map.csv]
all = "body.rows"
[map.json]
all = "body"
[route.echo]
from = { route = true }
do = [{ read = "json" }, { reply = "{body}" }]
"""


@pytest.mark.slow
@pytest.mark.parametrize("detour", DETOURS)
@pytest.mark.parametrize("format", INPUTS)
@pytest.mark.soak(ci_step=3)
async def test_a_stop_or_another_route_does_not_change_what_is_null(tmp_path: Path, format: str, detour: str) -> None:
    body, _, length = INPUTS[format]
    server = sqlite_file(tmp_path / "copy.db")
    server.run("CREATE TABLE t (id integer PRIMARY KEY, data blob)")
    steps = DETOURS[detour].replace("READ", READ[format]).replace("SPLIT", SPLIT[format]).replace("FORMAT", format)
    steps = steps.replace("|", ']\nto = ["route:next"]\n[route.next]\nfrom = { route = true }\ndo = [')
    text = CONFIG.replace("URL", server.url).replace("TARGET", TARGETS["upsert"]) + OTHER_PARTS
    async with file_bus(tmp_path, text.replace("STEPS", steps + ', { write = "json" }')) as bus:
        bus.store.kept.max_bytes = 0  # as after a restart
        await bus.inbound.inject("r", Incoming(body=body))
        await until(lambda: len(server.run("SELECT id FROM t")) == 2, seconds=15)
    assert server.run("SELECT coalesce(length(data), 'null') FROM t") == [length, length]
