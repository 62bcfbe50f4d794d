"""At a terminal, closing the interchanges of a target closes those that were shown."""

import asyncio
from functools import partial
from types import SimpleNamespace
from typing import Any

import click
import pytest
from click.testing import CliRunner
from support.interchanges import control, problems, ship, shipping

from esb.admin.endpoints import endpoint_of
from esb.cli import esb
from esb.features.counters import commands
from esb.testing.harness import open_harness

CLOSE = ["acks", "close", "--target", "shop", "--reason", "by phone"]


@pytest.mark.parametrize(
    ("is_terminal", "agrees", "exit_code", "left"), [(True, True, 0, 1), (True, False, 1, 2), (False, False, 0, 0)]
)
@pytest.mark.soak(ci_step=3)
async def test_an_interchange_that_becomes_overdue_during_the_question_stays_open(
    monkeypatch: pytest.MonkeyPatch, is_terminal: bool, agrees: bool, exit_code: int, left: int
) -> None:
    loop = asyncio.get_running_loop()
    async with open_harness(shipping('acknowledged_within = "1h"')) as bus:

        def call_api(file: None, handler: Any, fields: dict[str, Any]) -> Any:
            given = {name: value for name, value in fields.items() if value}
            request = endpoint_of(handler).run(control(bus), given)
            return asyncio.run_coroutine_threadsafe(request, loop).result()

        def confirm(question: str, err: bool) -> bool:
            asyncio.run_coroutine_threadsafe(bus.advance(3600), loop).result()
            return agrees

        await ship(bus)
        await bus.advance(3600)
        await ship(bus)
        monkeypatch.setattr(commands, "call_api", call_api)
        monkeypatch.setattr(commands, "os", SimpleNamespace(isatty=lambda _: is_terminal), raising=False)
        monkeypatch.setattr(click, "confirm", confirm)
        result = await asyncio.to_thread(partial(CliRunner().invoke, esb, CLOSE))
        assert (result.exit_code, len(await problems(bus))) == (exit_code, left), result.output
        assert ("Interchange 1" in result.output.title()) == is_terminal
