"""Refused logins count for the login, whichever source or target has sent them (R17)."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.shared_login import AUTH, NAMES, Erp, open_erp, pause_all, paused, running, send
from support.waiting import until

from esb import Context, Unauthorized
from esb.config.loader import load
from esb.engine.bus import open_bus
from esb.plugin.registry import load_plugins


@pytest.fixture
async def erp(tmp_path: Path) -> AsyncIterator[Erp]:
    async with open_erp(tmp_path) as partner:
        yield partner


async def test_ten_targets_send_four_wrong_logins_and_continue_with_a_new_secret_r17(erp: Erp) -> None:
    async with running(erp.write_config()) as bus:
        await pause_all(bus)
        await bus.pauses.pause("target", "t9", "by hand")
        erp.write_secret(erp.token)
        await bus.maintenance.run_once()
        await until(lambda: sorted(erp.served) == NAMES[:9])
        assert erp.wrong == 4
        assert paused(bus) == ["t9"]


async def test_sources_share_the_count_and_the_new_secret_with_targets(erp: Erp) -> None:
    async with running(erp.write_config(sources=8)) as bus:
        await until(lambda: paused(bus) == NAMES)
        await until(lambda: all(bus.services.healths[source].state == "down" for source in ("route.s0", "route.s7")))
        erp.write_secret(erp.token)
        await bus.maintenance.run_once()
        await until(lambda: {f"s{number}" for number in range(8)} <= set(erp.served))
        assert erp.wrong == 4


async def test_one_probe_serves_all_uses(erp: Erp) -> None:
    async with running(erp.write_config(probe="300ms")) as bus:
        begun = bus.clock.now()
        await pause_all(bus)
        await until(lambda: erp.wrong >= 6)
        assert erp.wrong <= 4 + (bus.clock.now() - begun) / 0.3
        erp.token = "first-token"
        await until(lambda: sorted(erp.served) == NAMES and not paused(bus))


@pytest.mark.parametrize("count", [1, 3])
async def test_a_missing_right_pauses_only_its_use(erp: Erp, count: int) -> None:
    erp.token = "first-token"
    erp.closed = dict.fromkeys(NAMES[:count], 401)
    async with running(erp.write_config()) as bus:
        await send(bus, "all")
        for served in (1, 2, 3):
            await until(lambda served=served: erp.served.count("t9") == served and paused(bus) == NAMES[:count])
            await send(bus, "t9")


@pytest.mark.parametrize(
    ("login", "count"), [(AUTH, 2), ('auth = "key"', 6), ('headers = { Authorization = "Bearer {secret:erp}" }', 6)]
)
@pytest.mark.soak(ci_step=3)
async def test_a_use_that_was_never_refused_is_tried_after_refused_paths(erp: Erp, login: str, count: int) -> None:
    erp.token = "first-token"
    erp.closed = dict.fromkeys(NAMES[:count], 401)
    async with running(erp.write_config(login=login)) as bus:
        for name in erp.closed:
            await send(bus, name)
            await until(lambda name=name: name in paused(bus))
        assert paused(bus) == NAMES[:count]
        await send(bus, "t9")
        await until(lambda: erp.served == ["t9"])


async def test_a_restart_tries_the_login_once(erp: Erp) -> None:
    file = erp.write_config()
    async with running(file) as bus:
        await pause_all(bus)
    async with running(file):
        await until(lambda: erp.wrong >= 5)
    erp.write_secret(erp.token)
    async with running(file):
        await until(lambda: sorted(erp.served) == NAMES)
    assert erp.wrong == 5


async def test_the_resume_of_one_target_tries_the_login_again(erp: Erp) -> None:
    async with running(erp.write_config()) as bus:
        await pause_all(bus)
        erp.token = "first-token"
        await bus.pauses.resume("target", "t3")
        await until(lambda: sorted(erp.served) == NAMES)


async def test_plugins_that_log_in_when_they_are_opened_share_the_count(erp: Erp) -> None:
    registry = load_plugins()
    config = load(erp.write_config(), registry)
    http = config.targets["t0"].component

    @asynccontextmanager
    async def log_in(options: object, context: Context) -> AsyncIterator[object]:
        if context.secret("secret:erp") != erp.token:
            erp.wrong += 1
            raise Unauthorized("wrong password")
        async with http.open(options, context) as target:
            yield target

    plugin = replace(http, open=log_in, trusted=False)
    targets = {name: replace(spec, component=plugin) for name, spec in config.targets.items()}
    async with open_bus(replace(config, targets=targets), registry) as bus:
        await pause_all(bus)
        erp.write_secret(erp.token)
        await bus.maintenance.run_once()
        await until(lambda: sorted(erp.served) == NAMES)
        assert erp.wrong == 4
