"""A source that has failed counts as up only when it works again."""

import logging
import socket

import pytest
from esb_plugins.adapters.memory import MemorySource
from support.ports import free_port
from support.waiting import until

from esb import Accept
from esb.engine.ingress.source_runner import RECOVERY_S
from esb.testing.harness import Harness, open_harness

pytestmark = pytest.mark.slow

CONFIG = 'esb = 2\n[target.out]\nmemory = "out"\n[route.in]\nowner = "a"\nto = ["out"]\nfrom = {{ {} }}\n'


def state(bus: Harness) -> str:
    return getattr(bus.bus.services.healths.get("route.in"), "state", "")


async def wake(bus: Harness, seconds: float) -> None:
    """Waits until the runner of the source sleeps for this time, and lets it pass."""
    due = bus.clock.now() + seconds
    await until(lambda: any(at == due and not sleeper.done() for at, _, sleeper in bus.clock._sleepers), pause=0.002)
    await bus.advance(seconds)


@pytest.mark.parametrize("kind", ["mllp", "tcp", "smtp"])
async def test_a_source_is_up_again_only_when_it_has_its_port(kind: str, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    port = free_port()
    with socket.create_server(("127.0.0.1", port)) as other:
        async with open_harness(CONFIG.format(f'{kind} = "127.0.0.1:{port}"'), sources=True) as bus:
            for delay in (2, 4, 8):
                await wake(bus, delay)
            await until(lambda: not bus.bus.inbound.sources[0].is_local)
            assert (caplog.text.count("route.in is down"), caplog.text.count("is up again")) == (1, 0)
            other.close()
            await wake(bus, 16)
            await until(lambda: state(bus) == "up")
            socket.create_connection(("127.0.0.1", port)).close()
    assert caplog.text.count("route.in is up again") == 1


@pytest.mark.parametrize("report", ["", "degraded"])
async def test_a_source_without_a_report_of_its_own_is_up_after_it_has_run_for_a_while(
    report: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    errors, run = [OSError("no line")], MemorySource.run

    async def fail_once(source: MemorySource, accept: Accept) -> None:
        if errors:
            raise errors.pop()
        if report:
            bus.bus.services.health("route.in", report, "half a line")
        await run(source, accept)

    monkeypatch.setattr(MemorySource, "run", fail_once)
    async with open_harness(CONFIG.format('memory = "in"'), sources=True) as bus:
        await wake(bus, 2)
        await until(lambda: state(bus) == (report or "down"))
        await wake(bus, RECOVERY_S)
        assert state(bus) == (report or "up")
