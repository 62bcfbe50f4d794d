"""With `original`, the copy of a dead letter is the message as it has entered its route."""

import pytest
from esb_plugins.formats.xlsx import esb_codecs
from support.message_outcomes import balanced
from support.open_codecs import opened
from support.small_configs import HEAD, lint_messages
from support.subject_bus import KEYS, call, files_with, finish, open_subject_bus

from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

FILE = b'id,note\r\n1,"a"\r\n2,b\r\n'
ROWS = [b'id,note\r\n1,"a"\r\n', b"id,note\r\n2,b\r\n"]
READ = '{ read = "csv" }'


def config(steps=READ, target="", route=""):
    return f"""{HEAD}[target.erp]
memory = "erp"
dead_letters = {{ to = "route:failed", original = true }}
{target}
[target.failed]
memory = "failed"
[route.failed]
from = {{ route = true }}
do = [{{ set = {{ "header.file" = "source.name" }} }}]
to = ["failed"]
[route.orders]
from = {{ memory = "in" }}
do = [{steps}, {{ write = "json" }}]
to = ["erp"]
{route}
"""


async def copies_of(text, body=FILE, media="text/csv", answer="422"):
    async with open_harness(text) as bus:
        bus.targets["erp"].answer(*[answer] * 9)
        await bus.send("orders", body, headers={"tenant": "a"}, media_type=media, about={"name": "a.csv"})
        await bus.advance(5)
        assert await balanced(bus)
        copies = bus.targets["failed"].taken
    assert {(copy.headers["file"], copy.headers["tenant"]) for copy in copies} == {("a.csv", "a")}
    return sorted((copy.body, copy.media) for copy in copies)


@pytest.mark.parametrize("body", [FILE, FILE + b"3," + b"x" * 300_000], ids=["small", "large"])
@pytest.mark.parametrize("step", ["""{ set = { "header.tenant" = "'b'" } }""", '{ delay = "1s" }'])
async def test_the_copy_has_the_bytes_media_type_headers_and_name_that_arrived(body, step):
    assert await copies_of(config(f"{READ}, {step}"), body) == [(body, "text/csv")]


@pytest.mark.parametrize(
    ("split", "target"),
    [("", ""), (', keep = "undelivered"', ""), ("", 'batch = { count = 2, wait = "1s" }')],
)
async def test_each_row_is_copied_alone_with_its_header(split, target):
    text = config(f'{READ}, {{ split = "body.rows"{split} }}', target)
    assert await copies_of(text) == [(row, "text/csv") for row in ROWS]


@pytest.mark.parametrize("answer", ["422", RuntimeError("broken")], ids=["each row", "whole part"])
async def test_a_part_of_many_rows_is_copied_row_by_row(answer):
    retry = 'retry = "once"\n[retry.once]\nfault = { attempts = 1, then = "dead" }'
    text = config(READ + ', { split = "body.rows", size = 10 }', retry)
    text = text.replace('memory = "erp"', 'sql = "sqlite:erp.db"\ntable = "orders"')
    assert await copies_of(text, answer=answer) == [(row, "text/csv") for row in ROWS]


async def test_a_part_without_bytes_of_its_own_is_named_json():
    of_tree = config(READ + ', { set = { "body.a" = "1" } }, { split = "body.rows" }')
    assert await copies_of(of_tree, b"id\nA\n") == [(b'{"id":"A"}', "application/json")]
    codec = opened(esb_codecs()[0])
    of_workbook = config('{ read = "xlsx" }, { split = "body.rows" }')
    copies = await copies_of(of_workbook, codec.encode([{"id": "A"}]), codec.media_type)
    assert copies == [(b'{"id":"A"}', "application/json")]


async def test_a_copy_without_its_original_is_quarantined():
    async with open_harness(config()) as bus:
        bus.targets["erp"].answer("down", "422")
        await bus.send("orders", FILE, about={"name": "a.csv"})
        await bus.settled()
        await bus.bus.store.write(lambda transaction: transaction.db.execute("UPDATE message SET body = NULL").rowcount)
        await bus.advance(60)
        query = "SELECT state FROM message WHERE route = 'failed'"
        assert await bus.bus.store.query(lambda db: db.execute(query).fetchall()) == [("quarantined",)]
        assert not bus.targets["failed"].taken


async def test_an_erasure_reaches_the_copy(tmp_path):
    text = config('{ read = "json" }, { remove = ["body.note"] }', route=KEYS)
    async with open_subject_bus(tmp_path, text) as bus:
        bus.targets["erp"].answer("422")
        await bus.send("orders", '{"customer": "Qzann7", "mail": "Qz@a", "note": "eczema"}', about={"name": "a"})
        await bus.settled()
        assert b"eczema" in bus.targets["failed"].bodies[0]
        await call(bus, "erase", subject="customer=Qzann7")
        await finish(bus)
        assert files_with(tmp_path / "var", "eczema") == []


def test_the_check_knows_the_name():
    assert lint_messages(config(), whole=True) == []
