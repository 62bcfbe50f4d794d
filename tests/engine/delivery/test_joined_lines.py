"""Every target that joins bodies as lines joins them by their format."""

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
from esb.admin.store import message_queries
from esb.engine.delivery.batch_body import _JsonJoiner, _LineJoiner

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
WINDOWS = "text/csv; charset=windows-1252"
JSON, CSV = [b'{\n "a": 1.10\n}\n', b'{\r\n "a": "\xc3\xa4 \\n"\r\n}'], [b"a,b\n1,2\n", b"a,b\n3,4\n"]
LINES, ROWS = b'{"a":1.10}\n{"a":"\xc3\xa4 \\n"}\n', b"a,b\n1,2\n3,4\n"
READ = '{ read = "csv" }'
BELOW_TITLE = '{ read = "csv", skip_first = 1 }, { split = "rows" }'
FROM_JSON = '{ read = "json" }, { write = "csv"'
DIALECT = """, delimiter = "^", quote = "'", null = "NULL" }"""
OPTIONAL = [b'{"a": 1, "b": 2}', b'{"b": 4}']
REORDERED = [b'{"a": 1, "b": 2}', b'{"b": 4, "a": 3}']
GATHER = '{ gather = "all", until = { count = "1", idle = "1h" } }'


def written(options: str = "") -> str:
    return f'{READ}, {{ write = "csv", newline = "\\n"{options} }}'


WAYS = {
    "unread JSON": ("", JSON, LINES),
    "unchanged JSON": ('{ read = "json" }, { write = "json" }', JSON, LINES),
    "JSON with a mark": ("", [BOM + body for body in JSON], BOM + LINES),
    "indent": ('{ read = "json" }, { write = "json", indent = 1 }', [b"[1]", b"[2]"], b"[\n 1\n]\n[\n 2\n]\n"),
    "unread rows": ("", [b"1,2\n3,4", b"3,4\n1,2"], b"1,2\n3,4\n3,4\n1,2\n"),
    "equal unread lines": ("", [b"1,2", b"1,2"], b"1,2\n1,2\n"),
    "read CSV": (READ, CSV, ROWS),
    "unchanged CSV": (f'{READ}, {{ write = "csv" }}', CSV, ROWS),
    "written CSV": (written(), CSV, ROWS),
    "marks and line ends": (READ, [BOM + CSV[0], BOM + b"a,b\r\n3,4"], BOM + ROWS),
    "a header on two lines": (READ, [b'"a\nb"\n1\n', b'"a\nb"\n2\n'], b'"a\nb"\n1\n2\n'),
    "UTF-16": (written(', encoding = "utf-16"'), CSV, ROWS.decode().encode("utf-16")),
    "split rows": (f'{READ}, {{ split = "body.rows" }}', [ROWS], ROWS),
    "gathered rows": (f'{READ}, {{ split = "body.rows" }}, {GATHER}', [b"a\n1\n1\n"], b'[{"a":"1"}]\n' * 2),
    "once": (written(', header = "once"'), CSV, ROWS),
    "each": (written(', header = "each"'), CSV, b"".join(CSV)),
    "true": (written(", header = true"), CSV, ROWS),
    "an optional field": (FROM_JSON + " }", OPTIONAL, b"a,b\r\n1,2\r\n,4\r\n"),
    "another order": (FROM_JSON + ', header = "once" }', REORDERED, b"a,b\r\n1,2\r\n3,4\r\n"),
    "a dialect": (FROM_JSON + DIALECT, [OPTIONAL[0], b'{"b": "^"}'], b"a^b\r\n1^2\r\nNULL^'^'\r\n"),
    "semicolons": (
        '{ read = "csv", delimiter = ";", columns = ["a", "b"] }',
        [b"a;b\n1;2\n", b"b;a\n4,5;3\n"],
        b"a;b\n1;2\n3;4,5\n",
    ),
    "spaces": (READ, [b"a,b\n1,2\n", b'b, a\n4, "3,5"\n'], b'a,b\n1,2\n"3,5",4\n'),
    "rows below a title": (BELOW_TITLE, [b"May\n" + ROWS], ROWS),
    "equal rows": ('{ read = "csv", header = false, columns = ["x", "y"] }', CSV, b"".join(CSV)),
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
@pytest.mark.soak(ci_step=5)
async def test_bodies_are_joined_by_their_format(tmp_path: Path, target: str, way: str) -> None:
    steps, bodies, expected = WAYS[way]
    assert await joined(tmp_path, target, steps, bodies, len(expected)) == (expected, False)


@pytest.mark.slow
async def test_rows_of_a_part_with_many_get_one_header(tmp_path: Path) -> None:
    steps = f'{READ}, {{ split = "body.rows", size = 10 }}, {{ write = "csv", newline = "\\n" }}'
    text = CONFIG.replace("TARGET", TARGETS["append"]).replace("STEPS", steps).replace('order_by = "all"\n', "")
    async with file_bus(tmp_path, text) as bus:
        await bus.inbound.inject("r", Incoming(body=ROWS))
        await until(lambda: (file := tmp_path / "out/all.csv").exists() and file.read_bytes() == ROWS)


def delivery_of(body: bytes, number: int = 0, joining: str = "header", media_type: str = "text/csv") -> Delivery:
    common: dict[str, Any] = {"message_id": "m", "route": "r", "target": "t", "values": {"name": "a"}}
    return Delivery(id=str(number), content=body, joining=joining, media_type=media_type, **common)


async def append(folder: Path, *deliveries: Delivery, **options: Any) -> list[str]:
    """Appends with a new target, as another worker does, or after a restart. Returns the reasons of refusals."""
    component = COMPONENTS["target", "file"]
    results: dict[int, Any] = {}
    context = make_context(FakeServices(folder=folder))
    async with component.open(options_of(component, folder=".", append=True, **options), context) as target:
        await target.deliver_pipelined(dict(enumerate(deliveries)), results)
    return [str(result) for result in results.values() if isinstance(result, Exception)]


def numbered(*bodies: bytes, first: int = 0) -> list[Delivery]:
    return [delivery_of(body, number) for number, body in enumerate(bodies, first)]


async def test_only_a_field_without_a_column_is_refused_and_a_new_file_takes_it(tmp_path: Path) -> None:
    await append(tmp_path, *numbered(b"a,b\n1,2\n"))
    [reason] = await append(tmp_path, *numbered(b"b\n3\n", b"a,c\n4,5\n", b"c\n", b"", b"b,a\n7,6\n", first=1))
    assert 'a has no column "c"' in reason
    assert (tmp_path / "a").read_bytes() == b"a,b\n1,2\n,3\n6,7\n"
    (tmp_path / "a").rename(tmp_path / "yesterday")
    assert await append(tmp_path, delivery_of(b"a,c\n4,5\n", 2)) == []
    assert (tmp_path / "a").read_bytes() == b"a,c\n4,5\n"


async def test_a_row_without_values_is_kept_under_another_header(tmp_path: Path) -> None:
    assert await append(tmp_path, *numbered(b"a,b,c\n1,2,3\n", b"b,a\n,\n\n")) == []
    assert (tmp_path / "a").read_bytes() == b"a,b,c\n1,2,3\n,,\n"


async def test_a_delivery_that_was_stored_without_its_layout_keeps_its_header(tmp_path: Path) -> None:
    """Version 1.0.0 stored none for `header = true`, and repeated that header."""
    assert await append(tmp_path, *(delivery_of(body, at, joining="") for at, body in enumerate(CSV))) == []
    assert (tmp_path / "a").read_bytes() == b"".join(CSV)


@pytest.mark.slow
async def test_unread_files_with_the_same_first_line_are_not_joined(tmp_path: Path) -> None:
    async with file_bus(tmp_path, CONFIG.replace("TARGET", TARGETS["append"]).replace("STEPS", "")) as bus:
        for body in CSV:
            await bus.inbound.inject("r", Incoming(body=body))

        async def has_dead_letter() -> bool:
            return any(row.state == "dead" for row in await bus.store.query(message_queries.messages, limit=2))

        await until(has_dead_letter)
    assert (tmp_path / "out/all.csv").read_bytes() == CSV[0]


async def test_a_file_rolls_only_for_a_field_without_a_column(tmp_path: Path) -> None:
    assert await append(tmp_path, *numbered(b"a,b\n1,2\n", b"b\n3\n", b"c,a\n4,5\n", b"a\n6\n"), roll={"rows": 9}) == []
    assert [file.read_bytes() for file in sorted(tmp_path.glob("a-*"))] == [b"a,b\n1,2\n,3\n", b"c,a\n4,5\n,6\n"]


NEW_ROW = 'a,b\r\nü,"x\r\ny"\r\n'
SAVED = {
    "no last line end": ("utf-8", "a,b\r\n1,2", '\r\nü,"x\r\ny"\r\n'),
    "only a header": ("utf-8", "a,b", '\r\nü,"x\r\ny"\r\n'),
    "line feeds": ("utf-8", "a,b\n1,2\n", 'ü,"x\r\ny"\n'),
    "carriage returns": ("utf-8", "a,b\r1,2", '\rü,"x\r\ny"\r'),
    "a mark": ("utf-8", "\ufeffa,b\nä,2\n", 'ü,"x\r\ny"\n'),
    "UTF-16": ("utf-16-le", "\ufeffa,b\n1,2", '\nü,"x\r\ny"\n'),
    "another order": ("utf-8", "b,note,a,\n2,,1,\n", '"x\r\ny",,ü,\n'),
    "quotes, spaces and capitals": ("utf-8", '"A ", "b"\n', 'ü,"x\r\ny"\n'),
    "a line with the delimiter": ("utf-8", "sep=,\nb,a\n", '"x\r\ny",ü\n'),
    "one character less": ("utf-8", "a,b\r\n1,2\r\n3,4\r\n", 'ü,"x\r\ny"\r\n'),
}


@pytest.mark.parametrize("way", SAVED)
async def test_a_row_takes_the_form_in_which_a_person_has_saved_the_file(tmp_path: Path, way: str) -> None:
    encoding, saved, added = SAVED[way]
    own = numbered(b"a,b\r\n11,2\r\n", b"a,b\r\n3,4\r\n")
    await append(tmp_path, *own)
    (tmp_path / "a").write_bytes(saved.encode(encoding))
    assert await append(tmp_path, *own, delivery_of(NEW_ROW.encode(), 2)) == []
    assert (tmp_path / "a").read_bytes() == (saved + added).encode(encoding)


@pytest.mark.parametrize("left", [b"", b"\n", BOM, BOM + b"\r\n"])
async def test_an_emptied_file_begins_with_its_header_again(tmp_path: Path, left: bytes) -> None:
    await append(tmp_path, delivery_of(CSV[0]))
    (tmp_path / "a").write_bytes(left)
    assert await append(tmp_path, *numbered(*CSV)) == []
    assert (tmp_path / "a").read_bytes() == CSV[1]


@pytest.mark.parametrize(
    ("saved", "delivery", "reason"),
    [
        (b"a;b\n1;2\n", delivery_of(CSV[0]), "has the delimiter ';'"),
        (b"1,2\n", delivery_of(CSV[0]), 'has no column "a"'),
        (b"a,b,a\n", delivery_of(CSV[0]), '"a" names two'),
        (b"a,b\n", delivery_of(b"b,,a\n1,2,3\n"), "a value that has no name"),
        (b"a,b\n\xe4,2\n", delivery_of(NEW_ROW.encode()), "another encoding"),
        ("a,b\nä,2\n".encode(), delivery_of(b"a,b\n\xe4,2\n", media_type=WINDOWS), "another encoding"),
        ("{}\n".encode("utf-16"), delivery_of(b"{}", joining="", media_type="application/json"), "another encoding"),
        (CSV[0], delivery_of(CSV[1], joining="unknown"), "Read and write it as CSV"),
    ],
)
async def test_lines_that_would_be_misread_are_refused(
    tmp_path: Path, saved: bytes, delivery: Delivery, reason: str
) -> None:
    (tmp_path / "a").write_bytes(saved)
    assert [reason in text for text in await append(tmp_path, delivery)] == [True]
    assert (tmp_path / "a").read_bytes() == saved


@pytest.mark.parametrize(("saved", "added"), [(b"a,b\n\xe4,2\n", b"\xfc,\n"), (BOM + b"a,b\n", "ü,\n".encode())])
async def test_rows_of_windows_go_into_a_file_of_windows_or_one_with_a_mark(
    tmp_path: Path, saved: bytes, added: bytes
) -> None:
    (tmp_path / "a").write_bytes(saved)
    assert await append(tmp_path, delivery_of(b"a\n\xfc\n", media_type=WINDOWS)) == []
    assert (tmp_path / "a").read_bytes() == saved + added


async def test_a_line_of_json_is_not_glued_to_an_unended_line(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"[1]")
    await append(tmp_path, *(delivery_of(b"[%d]" % n, n, "", "application/json") for n in (2, 3)))
    assert (tmp_path / "a").read_bytes() == b"[1]\n[2]\n[3]\n"


async def test_a_batch_has_the_header_with_the_most_columns_and_the_charset_of_its_letters() -> None:
    bodies = [b"b\n\xe4\n", b"a,b\n1,2\n"]
    batch = await _LineJoiner().join("t", [delivery_of(b"", media_type=WINDOWS), delivery_of(b"")], bodies)
    assert (batch.content, batch.media_type) == (b"a,b\n,\xe4\n1,2\n", WINDOWS)


@pytest.mark.parametrize("second", [b"b\n2\n", "a\nä\n".encode()])
async def test_a_batch_with_two_tables_or_two_encodings_is_divided(second: bytes) -> None:
    with pytest.raises(Rejected) as caught:
        await _LineJoiner().join("t", [delivery_of(b"", media_type=WINDOWS), delivery_of(b"")], [b"a\n\xe4\n", second])
    assert caught.value.code == "D640"


async def test_a_batch_of_json_is_in_utf_8() -> None:
    delivery = delivery_of(b"", media_type="application/json; charset=windows-1252")
    assert (await _JsonJoiner(as_array=True).join("t", [delivery], [b'"\xe4"'])).content == '["ä"]'.encode()


async def test_a_batch_leaves_out_no_header_behind_lines_of_unknown_columns() -> None:
    bodies = [b"a\n1\n", b"b\n2\n", b"a\n3\n"]
    common: dict[str, Any] = {"id": "d", "message_id": "m", "route": "r", "target": "t"}
    with pytest.raises(Rejected, match="different headers"):
        await _LineJoiner().join("t", [Delivery(joining=it, **common) for it in ("header", "", "header")], bodies)


@pytest.mark.parametrize("body", [b"", b"{\n", b"[1]\n[2]\n", b"\xff\xfe\n", b"[" * 5000 + b"\n" + b"]" * 4999])
def test_a_body_that_is_no_json_document_stays(body: bytes) -> None:
    assert BodyLines.of(Delivery(id="d", message_id="m", route="r", target="t"), body).data.startswith(body)
