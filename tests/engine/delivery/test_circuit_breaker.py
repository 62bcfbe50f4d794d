"""The circuit breaker of a target: rows wait while it is open, one real message probes, a restart changes nothing."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from support.three_targets import with_three_targets

from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.status import read_status
from esb.admin.store_access import writable_access
from esb.config.loader import load, load_with_problems
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[retry.patient]
transient = { first = "1s", factor = 1, jitter = "0%" }
[target.erp]
memory = "erp"
concurrency = 1
open_after = "4 failures in 1m"
probe_every = "30s"
[route.r]
from = { memory = "in" }
to = ["erp"]
"""


async def halt(bus: Harness) -> Mapping[str, Any] | None:
    """The state of the target in `esb status`."""
    answer = await read_status(ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus), {})
    found: Mapping[str, Any] | None = answer["targets"][0]["halt"]
    return found


async def test_failures_within_a_time_open_the_circuit_despite_successes_between_them() -> None:
    async with open_harness(CONFIG) as bus:
        bus.targets["erp"].answer("down", "down", "ok", "down", "ok", "down")
        for _ in range(3):
            await bus.send("r", "1")
        await bus.advance(5)
        found = await halt(bus)
        assert found is not None
        assert "circuit open after 4 failures in 1m" in found["why"]


@pytest.mark.slow
async def test_an_open_circuit_is_open_after_a_restart_and_a_real_message_probes_it(tmp_path: Path) -> None:
    registry = load_plugins()
    loaded = load(write_config(tmp_path, CONFIG, {}), registry)
    async with open_config_harness(loaded, registry, tmp_path) as bus:
        bus.targets["erp"].answer(*["down"] * 4)
        await bus.send("r", "1")
        await bus.advance(5)
        opened = await halt(bus)
        clock, doubles = bus.clock, bus.targets
    async with open_config_harness(loaded, registry, tmp_path, clock=clock, doubles=doubles) as bus:
        found = await halt(bus)
        assert opened is not None
        assert found is not None
        assert (found["since"], found["until"]) == (opened["since"], opened["until"])
        bus.targets["erp"].answer("down")
        for body in ("2", "3"):
            await bus.send("r", body)
        await bus.settled()
        assert len(bus.targets["erp"].received) == 4, "rows wait while it is open"
        await bus.advance(30)
        assert len(bus.targets["erp"].received) == 5, "one message has probed it"
        again = await halt(bus)
        assert again is not None
        assert again["since"] == found["since"]
        assert again["until"] > found["until"], "it says when the next one does"
        await bus.advance(31)
        assert await halt(bus) is None
        assert sorted(bus.targets["erp"].bodies) == [b"1", b"2", b"3"]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_a_probe_that_is_rejected_for_its_content_closes_the_circuit() -> None:
    async with open_harness(CONFIG) as bus:
        bus.targets["erp"].answer(*["down"] * 4, "422")
        for body in ("1", "2", "3"):
            await bus.send("r", body)
        await bus.advance(5)
        assert await halt(bus) is not None
        await bus.advance(30)
        assert await halt(bus) is None, "it answered: what it refuses is the message"
        assert len(bus.targets["erp"].bodies) == 2
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_a_message_used_as_a_probe_loses_no_attempt_and_has_no_retry_time() -> None:
    policy = 'attempts = 5, first = "10s", factor = 10, cap = "1d"'
    text = CONFIG.replace('first = "1s", factor = 1', policy).replace("4 failures in 1m", "2 failures in 1m")
    async with open_harness(text) as bus:
        bus.targets["erp"].answer(*["down"] * 12)
        await bus.send("r", "1")
        await bus.advance(10 + 10 * 30 + 5)
        assert len(bus.targets["erp"].received) == 12
        await bus.advance(30)
        assert bus.targets["erp"].bodies == [b"1"]


def test_how_often_to_probe_is_refused_where_nothing_opens_a_circuit(tmp_path: Path) -> None:
    text = CONFIG.replace('open_after = "4 failures in 1m"\n', "")
    _, problems = load_with_problems(write_config(tmp_path, text, {}), load_plugins(), {})
    assert [(item.code, item.line) for item in problems if "probe_every" in item.message] == [("E112", 10)]


@pytest.mark.slow
async def test_a_circuit_opens_after_failures_in_a_row_and_a_probe_closes_it() -> None:
    text = with_three_targets(
        "[retry.p]\ntransient = { first = '1s', factor = 1, jitter = '0%' }\nauth = { probe = '30s' }\n"
        "[target.z]\nmemory = 'z'\nretry = 'p'\nopen_after = 3\nconcurrency = 1\n"
        "[route.r]\nfrom = { memory = 'r' }\nto = ['z']\n"
    )
    async with open_harness(text) as bus:
        bus.targets["z"].answer(*["down"] * 4)
        for body in ("1", "2", "3"):
            await bus.send("r", body)
        await bus.settled()
        pause = bus.bus.outbound.lanes["z"].flow.pause
        assert pause is not None
        assert pause.reason.startswith("circuit open after 3 failures")
        await bus.advance(29)
        assert len(bus.targets["z"].received) == 3
        await bus.advance(90)
        assert bus.bus.outbound.lanes["z"].flow.pause is None
        assert len(bus.targets["z"].taken) == 3
