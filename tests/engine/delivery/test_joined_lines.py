"""Every target that joins bodies as lines joins them by their format."""

from __future__ import annotations

import asyncio
import codecs
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from support.file_bus import file_bus
from support.plugin_context import FakeServices, make_context, options_of
from support.remote_folders import COMPONENTS
from support.waiting import until

from esb import BodyLines, Delivery, Incoming, Rejected
from esb.engine.delivery.batch_body import _LineJoiner
from esb.message.guesses import noting_guesses

TARGETS = {
    "append": "append = true",
    "batch": 'batch = { count = COUNT, wait = "600s", as = "lines" }',
    "both": 'append = true\nbatch = { count = COUNT, wait = "600s", as = "lines" }',
}
CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "all.csv"
concurrency = 1
TARGET
[route.r]
from = { memory = "in" }
order_by = "all"
do = [STEPS]
to = ["out"]
"""
BOM = codecs.BOM_UTF8
JSON, CSV = [b'{\n "a": 1.10\n}\n', b'{\r\n "a": "\xc3\xa4 \\n"\r\n}'], [b"a,b\n1,2\n", b"a,b\n3,4\n"]
LINES, ROWS = b'{"a":1.10}\n{"a":"\xc3\xa4 \\n"}\n', b"a,b\n1,2\n3,4\n"
READ = '{ read = "csv" }'
GATHER = '{ gather = "all", until = { count = "1", idle = "1h" } }'


def written(options: str = "") -> str:
    return f'{READ}, {{ write = "csv", newline = "\\n"{options} }}'


WAYS = {
    "unread JSON": ("", JSON, LINES, False),
    "unchanged JSON": ('{ read = "json" }, { write = "json" }', JSON, LINES, False),
    "JSON with a mark": ("", [BOM + body for body in JSON], BOM + LINES, False),
    "indent": ('{ read = "json" }, { write = "json", indent = 1 }', [b"[1]", b"[2]"], b"[\n 1\n]\n[\n 2\n]\n", True),
    "text under the name of CSV": ("", [b"a\nb", b"a\nb"], b"a\nb\na\nb\n", True),
    "unread CSV": ("", CSV, b"".join(CSV), True),
    "read CSV": (READ, CSV, ROWS, False),
    "unchanged CSV": (f'{READ}, {{ write = "csv" }}', CSV, ROWS, False),
    "written CSV": (written(), CSV, ROWS, False),
    "marks and line ends": (READ, [BOM + CSV[0], BOM + b"a,b\r\n3,4"], BOM + ROWS, False),
    "a header on two lines": (READ, [b'"a\nb"\n1\n', b'"a\nb"\n2\n'], b'"a\nb"\n1\n2\n', False),
    "UTF-16": (written(', encoding = "utf-16"'), CSV, ROWS.decode().encode("utf-16"), False),
    "split rows": (f'{READ}, {{ split = "body.rows" }}', [ROWS], ROWS, False),
    "gathered rows": (f'{READ}, {{ split = "body.rows" }}, {GATHER}', [b"a\n1\n1\n"], b'[{"a":"1"}]\n' * 2, False),
    "once": (written(', header = "once"'), CSV, ROWS, False),
    "each": (written(', header = "each"'), CSV, b"".join(CSV), False),
    "true": (written(", header = true"), CSV, b"".join(CSV), True),
    "equal rows": ('{ read = "csv", header = false, columns = ["x", "y"] }', CSV, b"".join(CSV), False),
}


def test_every_target_that_appends_is_tested_here() -> None:
    assert [name for (kind, name), item in COMPONENTS.items() if kind == "target" and item.heads] == ["file"]


async def joined(folder: Path, target: str, steps: str, bodies: Sequence[bytes], size: int) -> tuple[bytes, bool]:
    """The file, and whether there is a notice."""
    text = CONFIG.replace("TARGET", TARGETS[target].replace("COUNT", "2")).replace("STEPS", steps)
    file = folder / "out/all.csv"
    async with file_bus(folder, text if target == "append" else text.replace('order_by = "all"\n', "")) as bus:
        for body in bodies:
            await bus.inbound.inject("r", Incoming(body=body))
        await until(lambda: file.exists() and file.stat().st_size >= size)
        await asyncio.sleep(0)
        return file.read_bytes(), bool(bus.notices.list_open())


@pytest.mark.slow
@pytest.mark.parametrize("target", TARGETS)
@pytest.mark.parametrize("way", WAYS)
async def test_bodies_are_joined_by_their_format(tmp_path: Path, target: str, way: str) -> None:
    steps, bodies, expected, has_notice = WAYS[way]
    assert await joined(tmp_path, target, steps, bodies, len(expected)) == (expected, has_notice)


@pytest.mark.slow
async def test_rows_of_a_part_with_many_get_one_header(tmp_path: Path) -> None:
    steps = f'{READ}, {{ split = "body.rows", size = 10 }}, {{ write = "csv", newline = "\\n" }}'
    text = CONFIG.replace("TARGET", TARGETS["append"]).replace("STEPS", steps).replace('order_by = "all"\n', "")
    async with file_bus(tmp_path, text) as bus:
        await bus.inbound.inject("r", Incoming(body=ROWS))
        await until(lambda: (file := tmp_path / "out/all.csv").exists() and file.read_bytes() == ROWS)


async def append(folder: Path, first_id: int, *bodies: bytes, joining: str = "header") -> list[str]:
    """Appends CSV with a new target, as after a restart. Returns the notices."""
    common: dict[str, Any] = {"message_id": "m", "route": "r", "target": "t", "values": {"name": "a"}}
    deliveries = {
        at: Delivery(id=str(at), content=body, joining=joining, **common) for at, body in enumerate(bodies, first_id)
    }
    component, found = COMPONENTS["target", "file"], []
    with noting_guesses(found.append):
        async with component.open(
            options_of(component, folder=".", append=True), make_context(FakeServices(folder=folder))
        ) as target:
            await target.deliver_pipelined(deliveries, {})
    return [guess.meaning for guess in found]


async def test_no_row_stands_under_another_header_and_a_new_file_has_one_again(tmp_path: Path) -> None:
    assert await append(tmp_path, 0, b"a\n1\n") + await append(tmp_path, 1, b"a\n2\n") == []
    assert await append(tmp_path, 2, b"a\n3\n", b"b\n4\n", b"a\n5\n")
    assert await append(tmp_path, 5, b"a\n6\n")
    assert (tmp_path / "a").read_bytes() == b"a\n1\n2\n3\nb\n4\na\n5\na\n6\n"
    (tmp_path / "a").rename(tmp_path / "yesterday")
    assert await append(tmp_path, 6, b"b\n7\n", b"b\n8\n") == []
    assert (tmp_path / "a").read_bytes() == b"b\n7\n8\n"


@pytest.mark.parametrize("first", ["header", ""], ids=["another route", "an earlier release"])
async def test_rows_keep_their_header_behind_lines_of_unknown_columns(tmp_path: Path, first: str) -> None:
    await append(tmp_path, 0, b"a\n1\n", joining=first)
    await append(tmp_path, 1, b"b\n2\n", joining="")
    assert await append(tmp_path, 2, b"a\n3\n")
    assert (tmp_path / "a").read_bytes() == b"a\n1\nb\n2\na\n3\n"


async def test_a_file_that_a_person_has_begun_keeps_its_one_header(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"a\n1\n")
    assert await append(tmp_path, 0, b"a\n2\n") + await append(tmp_path, 1, b"a\n3\n") == []
    assert (tmp_path / "a").read_bytes() == b"a\n1\n2\n3\n"


async def test_a_batch_leaves_out_no_header_behind_lines_of_unknown_columns() -> None:
    bodies = [b"a\n1\n", b"b\n2\n", b"a\n3\n"]
    common: dict[str, Any] = {"id": "d", "message_id": "m", "route": "r", "target": "t"}
    with pytest.raises(Rejected, match="different headers"):
        await _LineJoiner().join("t", [Delivery(joining=it, **common) for it in ("header", "", "header")], bodies)


@pytest.mark.parametrize("body", [b"", b"{\n", b"[1]\n[2]\n", b"\xff\xfe\n", b"[" * 5000 + b"\n" + b"]" * 4999])
def test_a_body_that_is_no_json_document_stays(body: bytes) -> None:
    assert BodyLines.of(Delivery(id="d", message_id="m", route="r", target="t"), body).data.startswith(body)
