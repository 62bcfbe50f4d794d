"""Components that break their interface: a wrong result, a cancellation of their own, an async step."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct
from support import held_items
from support.three_targets import with_three_targets
from support.waiting import until

from esb import Component, hook
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.bus import open_bus
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.errors import ConfigError
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    main: str


class Wrong:
    calls = 0

    async def deliver(self, delivery: Any) -> Any:
        Wrong.calls += 1
        return "ok"


class Cancels:
    """A source whose library cancels it."""

    runs = 0

    async def run(self, accept: Any) -> None:
        Cancels.runs += 1
        raise asyncio.CancelledError


def opening(thing: Any) -> Any:
    @asynccontextmanager
    async def open_it(options: Options, context: Any) -> Any:
        yield thing()

    return open_it


class Plugin:
    __name__ = "wrong"

    @hook
    def esb_targets(self) -> Any:
        return [
            Component(
                kind="target", name="wrong", about="gives a text", options=Options, main="main", open=opening(Wrong),
                example='[target.x]\nwrong = "x"',
            )
        ]  # fmt: skip

    @hook
    def esb_sources(self) -> Any:
        return [
            Component(
                kind="source", name="cancels", about="ends by itself", options=Options, main="main",
                open=opening(Cancels), example='from = { cancels = "x" }',
            )
        ]  # fmt: skip


@pytest.mark.slow
async def test_a_target_that_returns_an_invalid_value_is_tried_three_times_then_parked() -> None:
    Wrong.calls = 0
    text = with_three_targets("[target.w]\nwrong = 'w'\n[route.r]\nfrom = { memory = 'r' }\nto = ['w']\n")
    async with open_harness(text, plugins=[Plugin()], real=["w"]) as bus:
        await bus.send("r", "{}")
        await bus.advance(60)
        assert Wrong.calls == 3
        (group,) = await held_items.groups(bus.bus.store, "parked")
        assert "not a Receipt" in group.reason


async def test_a_source_that_its_library_cancels_is_opened_again_after_a_wait(tmp_path: Path) -> None:
    Cancels.runs = 0
    (tmp_path / "routes.toml").write_text(with_three_targets("[route.r]\nfrom = { cancels = 'x' }\nto = ['x']\n"))
    registry = load_plugins(extra=[Plugin()])
    file = load(tmp_path / "routes.toml", registry)
    clock = VirtualClock()
    async with open_bus(file, registry, clock=clock, durable=False) as bus:
        await until(lambda: bus.services.healths["route.r"].state == "down")
        await bus.store.query(check_accounting_now)  # many turns of the loop, in which the clock stands still
        assert Cancels.runs == 1
        assert bus.services.healths["route.r"].state == "down"
        assert "cancelled" in bus.services.healths["route.r"].reason
        clock.advance(60)
        await until(lambda: Cancels.runs == 2)


class Waits:
    async def apply(self, message: Any) -> Any:
        return [message]


class WaitingPlugin:
    __name__ = "waits"

    @hook
    def esb_steps(self) -> Any:
        return [
            Component(
                kind="step", name="waits", about="asks", options=Options, main="main", open=opening(Waits),
                example="{ waits = 'x' }",
            )
        ]  # fmt: skip


async def test_an_async_step_is_refused_before_anything_runs() -> None:
    text = with_three_targets("[route.r]\nfrom = { memory = 'r' }\ndo = [{ waits = 'x' }]\nto = ['x']\n")
    with pytest.raises(ConfigError, match="E150 step waits has an async apply"):
        async with open_harness(text, plugins=[WaitingPlugin()]):
            pass
