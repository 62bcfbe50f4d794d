"""`esb trace` shows how each request of a message has ended."""

import asyncio
import json
from pathlib import Path

import pytest
from support.command_bus import CommandBus
from support.released_orders import ORDER, config_text, reply

from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness


@pytest.mark.slow
def test_a_cancelled_request_has_no_empty_reason(tmp_path: Path) -> None:
    commands = CommandBus(tmp_path, config_text('{ ask = ["create", "confirm"], need = "first", into = "local.a" }'))
    registry = load_plugins()

    async def send() -> str:
        async with open_config_harness(load(tmp_path / "routes.toml", registry), registry, tmp_path) as bus:
            bus.targets["create"].answer(reply())
            await bus.bus.pauses.pause("target", "confirm", "test")
            sent = await bus.send("r", json.dumps(ORDER))
            await bus.advance(1)
            return sent.id

    lines = commands.call("trace", asyncio.run(send())).output.splitlines()
    _, ending = [line for line in lines if "superseded" in line]
    assert ending.endswith("superseded")
