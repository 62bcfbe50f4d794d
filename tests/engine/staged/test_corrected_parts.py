"""A corrected and released part of a file has the same result as a part of a good file."""

from pathlib import Path

import pytest
from support.command_bus import CommandBus
from support.waiting import block_until

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "{body.sku}"
[route.rows]
from = { memory = "rows" }
do = [{ read = "FORMAT" }, { split = "PATH" }, { check = "row@1" }, { set = { "body.seen" = '"yes"' } }, WRITE]
to = ["out"]
"""
CONTRACT = """
[field]
sku = { type = "text", required = true, pattern = '[A-Z]\\d' }
qty = { type = "int", required = true }
"""
XML = "<Rows><Row><sku>b2</sku><qty>2</qty></Row></Rows>"
KEYS = """keys = { first = "{default(body.Rows.none, '')}" }\n"""


@pytest.mark.parametrize(
    ("format", "path", "keys", "write", "came", "mended", "out"),
    [
        ("csv", "rows", "", '{ write = "json" }', "sku,qty\r\nb2,2\r\n", "sku,qty\r\nB2,2\r\n", '{"sku":"B2","qty":"2","seen":"yes"}'),
        ("xml", "body.Rows.Row", "", "", XML, "<Row><sku>B2</sku><qty>2</qty></Row>", "<Row><sku>B2</sku><qty>2</qty><seen>yes</seen></Row>"),
        ("xml", "body.Rows.Row", KEYS, '{ write = "xml", root = "Row" }', XML, '{"sku": "B2", "qty": "2"}', "<Row><sku>B2</sku><qty>2</qty><seen>yes</seen></Row>"),
    ],
    ids=["csv", "xml", "xml held whole"],
)  # fmt: skip
def test_a_corrected_part_keeps_the_contract_that_its_neighbours_keep(
    tmp_path: Path, format: str, path: str, keys: str, write: str, came: str, mended: str, out: str
) -> None:
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / "row@1.toml").write_text(CONTRACT)
    bus = CommandBus(tmp_path, CONFIG.replace("FORMAT", format).replace("PATH", path).replace("WRITE", write) + keys)
    (tmp_path / "mended").write_text(mended)
    with bus.running():
        bus.accepted("rows", came)
        block_until(lambda: bool(bus.json("held", "list", "--kind", "quarantine")["messages"]))
        (held,) = bus.json("held", "list", "--kind", "quarantine")["messages"]
        (shown,) = bus.json("held", "show", held["id"])["letters"]
        assert "b2" in shown["failing"]["text"], "as it was in front of the check"
        assert bus.call("held", "edit", held["id"], str(tmp_path / "mended")).exit_code == 0
        assert bus.call("held", "release", held["id"]).exit_code == 0
        block_until(lambda: bus.json("held", "list", "--kind", "quarantine")["messages"] != [held])
        assert bus.json("held", "list", "--kind", "quarantine")["messages"] == []
        block_until((tmp_path / "out" / "B2").is_file)
    assert out in (tmp_path / "out" / "B2").read_text()
