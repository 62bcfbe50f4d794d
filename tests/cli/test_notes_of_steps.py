"""A path of `set` or `remove` that reaches nothing is named by `esb test` and `esb trace`."""

import asyncio
from pathlib import Path

from support.command_bus import CommandBus

from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { remove = ["body.id", "body.card"] }, { set = { "body.lines[*].n" = "1" } }]
to = ["erp"]
[[test]]
name = "an order"
route = "orders"
given = { text = '{"id": 7}' }
expect = { delivered = { erp = 1 } }
"""
NOTES = ["note: remove: body.card reached nothing", "note: set: body.lines[*].n reached nothing"]


def notes_in(output: str) -> list[str]:
    return [line.strip() for line in output.splitlines() if "note:" in line]


def test_a_test_passes_and_names_the_paths(tmp_path: Path) -> None:
    result = CommandBus(tmp_path, CONFIG).call("test")
    assert (result.exit_code, notes_in(result.output)) == (0, NOTES)


def test_the_trace_of_a_message_names_the_paths(tmp_path: Path) -> None:
    commands, registry = CommandBus(tmp_path, CONFIG), load_plugins()

    async def send() -> str:
        async with open_config_harness(load(tmp_path / "routes.toml", registry), registry, tmp_path) as bus:
            return (await bus.send("orders", '{"id": 7}')).id

    assert notes_in(commands.call("trace", asyncio.run(send())).output) == NOTES
