"""`esb explain` and `esb trace` as a person types them at a running bus and at a stopped one."""

import json
from pathlib import Path

import pytest
from support.command_bus import CommandBus
from support.waiting import block_until

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
name = "explained"
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
[target.bank]
file = "bank"
[route.orders]
from = { memory = "explain-orders" }
do = [{ read = "json" }, { check = "order@1" }]
keys = { order = "{body.id}" }
cases = [{ name = "big", when = "body.total > 100", to = ["bank"] }, { name = "rest", otherwise = true, to = ["out"] }]
"""
CONTRACT = '{"type": "object", "properties": {"phone": {"type": "string", "writeOnly": true}}, "required": ["total"]}'


def test_a_message_is_explained_by_the_configuration_that_accepted_it_also_when_the_bus_is_stopped(
    tmp_path: Path,
) -> None:
    bus = CommandBus(tmp_path, CONFIG)
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / "order@1.json").write_text(CONTRACT)
    with bus.running():
        sent = bus.accepted("orders", '{"id": "4711", "total": 50, "phone": "0431"}')
        block_until(lambda: bus.json("trace", "order=4711")["journeys"][0]["state"] == "done")
        journey = bus.call("trace", "4711").output
        assert f"{sent}  orders  done" in journey
        assert "  big: no, body.total > 100 is false" in journey
        running = bus.call("explain", sent).output
        assert "x because  body.total > 100 is false (body.total is 50)" in running
        then = bus.json("messages", "show", sent)["accepted"]
        (tmp_path / "routes.toml").write_text(CONFIG.replace("> 100", "> 10"))
        assert "case     big: true" in bus.call("explain", sent, "--disk").output
        assert bus.call("explain", sent).output == running
    assert bus.call("explain", sent).output == running
    assert bus.call("explain", sent, "--at", then).output.splitlines()[1:] == running.splitlines()[1:]
    file = tmp_path / "order.json"
    file.write_text('{"total": 50, "id": "1"}')
    of_file = ("explain", "orders", "--input", str(file))
    assert json.loads(bus.call(*of_file, "--json").output)["lines"][2]["text"] == "true"
    assert json.loads(bus.call(*of_file, "--json", "--at", then).output)["lines"][2]["text"] == "false"
    early = bus.call(*of_file, "--at", "2020-01-01 02:10")
    read = "2020-01-01 02:10 has no offset and is read as UTC: 2020-01-01T02:10:00+00:00\n"
    assert (early.exit_code, early.output) == (2, read + "C425 no configuration was running here at 2020-01-01 02:10\n")
    assert bus.call("explain", "nothing").exit_code == 1
    file.write_text('{"phone": 4317700925, "id": "1"}')
    assert "4317700925" not in bus.call(*of_file).output


def test_a_file_has_the_name_that_its_source_would_give_it(tmp_path: Path) -> None:
    config = 'esb = 2\n[defaults]\nowner = "a@example.org"\n[target.out]\nfile = "out"\nname = "{source.name}.copy"\n'
    bus = CommandBus(tmp_path, f'{config}[route.files]\nfrom = {{ file = "drop" }}\nto = "out"\n')
    (tmp_path / "day.csv").write_text("x")
    assert "source.name = day.csv" in bus.call("explain", "files", str(tmp_path / "day.csv")).output
