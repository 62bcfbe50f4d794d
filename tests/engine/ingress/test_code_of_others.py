"""Code of a plugin stays on the event loop for small bodies, unless it is marked as blocking (R18)."""

import json
import logging
import threading
import time
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct

from esb import Component, Decoded, Incoming, Numbering, blocking, hook
from esb.plugin import hookspecs
from esb.plugin.loop_budget import BUDGET_S
from esb.testing.harness import Harness, open_harness

CONFIG = """
esb = 2
[bus]
step_timeout = "60s"
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.front]
from = {{ memory = "front" }}
to = ["route:r"]
[route.plain]
from = {{ memory = "plain" }}
do = [{{ read = "json" }}]
to = ["erp"]
[route.r]
from = [{{ memory = "r" }}, {{ route = true }}]
{route}
"""
READ = '{ read = "json" }'
TO_ERP = 'to = ["erp"]\n'
TO_OTHER = f'do = [{READ}]\nto = ["other"]\n[target.other]\nmemory = "other"\n'
SET = '{ set = { "body.x" = "own(body.n)" } }'
WRITE = '{ write = "json" }'


def steps(*texts: str) -> str:
    return f"do = [{', '.join(texts)}]\n{TO_ERP}"


# The places in which planning runs the code of each hook.
PLACES = {
    "esb_functions": {
        "step": steps(READ, SET, WRITE),
        "if": steps(READ, '{ log = "x", if = "own(body.n) == 1" }'),
        "template": steps(READ, '{ log = "{own(body.n)}" }'),
        "named map": steps(READ, '{ map = "a" }', WRITE)
        + "[map.a]\nx = { each = '[body]', map = 'b' }\n[map.b]\nn = 'own(item.n)'",
        "when": f'do = [{READ}]\ncases = [{{ when = "own(body.n) == 1", to = ["erp"] }}]',
        "once": steps(READ) + 'once = "{own(body.n)}-{message.id}"',
        "keys": steps(READ) + 'keys = { n = "{own(body.n)}" }',
        "order_by": TO_OTHER + 'order_by = "{own(body.n)}"',
        "target option": f'do = [{READ}]\nto = ["other"]\n[target.other]\nfile = "out"\nname = "{{own(body.n)}}"',
        "target step": TO_OTHER + f"do = [{SET}, {WRITE}]",
        "inner step": steps(READ, f'{{ cases = [{{ when = "true", do = [{SET}] }}] }}', WRITE),
        "contract": steps(READ, '{ check = "order@1" }'),
    },
    "esb_codecs": {
        "read": steps('{ read = "own" }'),
        "write": steps(READ, '{ write = "own" }'),
        "target step": TO_OTHER + 'do = [{ write = "own" }]',
        "numbering": steps(READ),
    },
    "esb_steps": {
        "step": steps(READ, '{ own = "x" }'),
        "tap": steps(READ, '{ tap = "other" }') + '[target.other]\nmemory = "other"\ndo = [{ own = "x" }]',
    },
}
NOT_IN_PLANNING = {"esb_sources", "esb_targets", "esb_authenticators", "esb_secrets"}
"""The size of a body and the time of its planning do not choose the thread of these."""
CONTRACT = '[field]\nn = { type = "int" }\n[[rule]]\nname = "own"\nholds = "own(body.n) == 1"\n'


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    name: str


class Own:
    """A plugin with one of each kind, which notes whether it is called on the event loop."""

    media_type = "text/x-own"

    def __init__(self, *, is_marked: bool = False) -> None:
        self.on_loop: list[bool] = []
        self._is_marked = is_marked

    def note(self, result: Any) -> Any:
        self.on_loop.append(threading.current_thread() is threading.main_thread())
        return result

    def apply(self, message: Any) -> Any:
        return self.note((message,))

    def decode(self, data: bytes) -> Decoded:
        return self.note(Decoded(json.loads(data)))

    def encode(self, tree: Any, memory: Any = None) -> bytes:
        return self.note(b"own")

    def _declare(self, kind: Any, name: str, **more: Any) -> Component[Any]:
        return Component(
            kind=kind, name=name, about="for tests", options=Options, main="name", example="", trusted=True,
            open=lambda options, context: nullcontext(self), **{"blocking": self._is_marked, **more},
        )  # fmt: skip

    @hook
    def esb_functions(self) -> dict[str, Callable[..., Any]]:
        return {"own": blocking(lambda value: self.note(value)) if self._is_marked else self.note}

    @hook
    def esb_codecs(self) -> list[Component[Any]]:
        numbering = Numbering(
            media_type=self.media_type, mark=b"n", counters=lambda body: self.note([]),
            insert=lambda body, numbers: body, awaited=lambda body: [],
        )  # fmt: skip
        return [self._declare("codec", "own", numbering=numbering)]

    @hook
    def esb_steps(self) -> list[Component[Any]]:
        return [self._declare("step", "own"), self._declare("step", "waits", blocking=True)]


def open_bus(folder: Path, route: str, plugin: Own) -> Any:
    (folder / "contracts").mkdir()
    (folder / "contracts/order@1.toml").write_text(CONTRACT)
    return open_harness(CONFIG.format(route=route), plugins=[plugin], folder=folder)


async def send_as_slow(bus: Harness, route: str, count: int = 1, media_type: str = "application/json") -> None:
    """Sends messages to a route that has just had a slow body."""
    bus.bus.planners.current(route).placement.note_slow(0)
    message = Incoming(body=b'{"n": 1}', media_type=media_type, urgent=count == 1)
    results = await bus.bus.inbound.acceptor_for_worker(route, route).many([message] * count)
    assert not [result for result in results if isinstance(result, Exception)]


def test_each_hook_is_tried_or_takes_no_part_in_planning() -> None:
    assert {name for name in vars(hookspecs) if name.startswith("esb_")} == {*PLACES, *NOT_IN_PLANNING}


@pytest.mark.parametrize("is_marked", [False, True], ids=["unmarked", "marked"])
@pytest.mark.parametrize(("kind", "place"), [(kind, place) for kind, places in PLACES.items() for place in places])
@pytest.mark.soak(ci_step=5)
async def test_only_marked_code_follows_a_slow_body_into_a_thread_r18(
    kind: str, place: str, is_marked: bool, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "esb.steps")
    media_type = Own.media_type if place == "numbering" else "application/json"
    async with open_bus(tmp_path, PLACES[kind][place], plugin := Own(is_marked=is_marked)) as bus:
        for route, count in [("r", 1), ("front", 2), ("r", 2), ("front", 1)]:
            await bus.settled()  # the delivery of the last message asks the codec for its counters
            plugin.on_loop.clear()
            await send_as_slow(bus, route, count, media_type)
            assert plugin.on_loop
            assert not plugin.on_loop[0] if is_marked else all(plugin.on_loop)


async def test_a_route_without_the_code_of_a_plugin_still_moves_r18(tmp_path: Path) -> None:
    async with open_bus(tmp_path, steps('{ read = "own" }', SET, WRITE), Own()) as bus:
        for route in ("r", "plain"):
            await send_as_slow(bus, route)
        assert [bus.bus.planners.current(route).placement.begins_on_loop(1) for route in ("r", "plain")] == [
            True,
            False,
        ]


@pytest.mark.parametrize("step", [SET, '{ own = "x" }', '{ write = "own" }'])
async def test_a_blocking_step_of_a_following_route_takes_no_unmarked_code_into_a_thread_r18(
    step: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    route = f'do = [{READ}, {step}]\nto = ["route:next"]\n[route.next]\nfrom = {{ route = true }}\n'
    async with open_bus(tmp_path, route + steps('{ waits = "x" }'), plugin := Own()) as bus:
        await bus.send("r", b'{"n": 1}')
    assert len(plugin.on_loop) >= 2 and all(plugin.on_loop)
    assert 'route "r" hands messages to a blocking step' in caplog.text and 'route "next" hands' not in caplog.text


@pytest.mark.soak(ci_step=7)
@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize("slow_at", [2, 4], ids=["slow before", "slow after"])
async def test_a_function_is_called_once_for_a_slow_body_and_no_line_is_logged_twice_r18(
    slow_at: int, count: int, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def compute(message: Any) -> Any:
        end = time.thread_time() + 4 * BUDGET_S
        while time.thread_time() < end:
            pass
        return (message,)

    caplog.set_level(logging.INFO, "esb.steps")
    route = steps(READ, '{ log = "first" }', '{ log = "a" }', SET, '{ log = "b" }', WRITE)
    async with open_bus(tmp_path, route, plugin := Own()) as bus:
        shipped = type(compute)(compute.__code__, {**globals(), "__name__": "esb_plugins.slow"})
        bus.bus.planners.current("r").route.steps[slow_at].step.apply = shipped
        await bus.bus.inbound.acceptor_for_worker("r", "r").many([Incoming(body=b'{"n": 1}')] * count)
    assert plugin.on_loop == [True] * count
    assert [record.getMessage() for record in caplog.records].count("first") == count
