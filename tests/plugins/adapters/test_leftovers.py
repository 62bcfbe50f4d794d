"""An adapter that is opened, broken and closed again and again leaves no configuration, task, thread or descriptor.

One bus runs through all rounds, as in operation. Reloads open and close the adapter."""

import asyncio
import tomllib
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest
import tomlkit
from support.adapter_sites import FETCHING, LISTENING, READING, REGISTRY, WITHOUT_PARTNER, WRITING, Site, soon
from support.failing_partners import PAGE, Fault
from support.fast_loop import fast_loop, on_fast_loop
from support.leftovers import Census, find_leftovers
from support.waiting import record_calls, until

from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.engine.reload import switch_config
from esb.testing.plugin_checks.examples import Example

pytestmark = pytest.mark.slow
PARTNERS = {"source": FETCHING | LISTENING, "target": WRITING | READING}
SOAK_ROUNDS = 5


def list_cases() -> list[Any]:
    """The short case of an adapter has one round, with the fault that is noticed soonest."""
    cases = []
    for kind, partners in PARTNERS.items():
        for name, partner in partners.items():
            cases.append((kind, name, "vanishes" if "vanishes" in partner.faults else "wrong document", 1))
            cases += [pytest.param(kind, name, fault, SOAK_ROUNDS, marks=pytest.mark.soak) for fault in partner.faults]
    return cases


async def reload(bus: Bus, document: dict[str, Any]) -> None:
    """Returns when the sources and targets of the previous configuration are closed."""
    bus.config.file.write_text(tomlkit.dumps(document))
    config = load(bus.config.file, REGISTRY)
    with fast_loop().fast(quiet_s=0.005):
        closing = await switch_config(bus, config, REGISTRY)
        await closing


class Rounds:
    """The things that happen to the adapter of a site."""

    def __init__(self, site: Site, fault: Fault) -> None:
        self._site = site
        self._fault = fault
        self._name = site.component.name
        self._is_source = site.component.kind == "source"
        self._text = site.bus.config.file.read_text()

    async def close_while_broken(self) -> None:
        await reload(self._site.bus, tomllib.loads(self._text))
        await self._pass_message()
        async with self._broken():
            await self.close()

    async def break_and_repair(self) -> None:
        async with self._broken():
            pass
        await self._pass_message()

    async def close(self) -> None:
        document = tomllib.loads(self._text)
        memory = {"memory": str(self._site.script.folder)}
        if self._is_source:
            document["route"]["orders"]["from"] = memory
        else:
            document["target"]["out"] = memory
        await reload(self._site.bus, document)

    async def _pass_message(self) -> None:
        site = self._site
        if self._is_source:
            await until(lambda: self._name != "serial" or site.bus.services.open_connections.total())
            with fast_loop().fast(quiet_s=0.01) if self._name in FETCHING else nullcontext():
                await until(lambda: site.is_taken(site.sample.body))
            await soon(lambda: not self._is_down(), "the source is up")
        elif self._name != "ldap":  # its peer never responds
            await site.inject(site.sample.body)
            await soon(self._has_sent_all, "the target has sent all messages")

    def _is_down(self) -> bool:
        return any(health.state != "up" for health in self._site.bus.services.healths.values())

    async def _has_sent_all(self) -> bool:
        """A message that may have arrived is parked, and is not sent again."""
        targets = (await self._site.status())["targets"]
        parked = sum(target["parked"] for target in targets)
        return self._site.bus.store.backlog.count_waiting().get("out", 0) == parked

    def _broken(self) -> AbstractAsyncContextManager[None]:
        """The block begins when the adapter has met the fault."""
        if not self._is_source:
            return self._failing_receiver()
        return self._failing_server() if self._name in FETCHING else self._failing_sender()

    @asynccontextmanager
    async def _failing_receiver(self) -> AsyncIterator[None]:
        site = self._site
        with site.partner.failing(self._fault), record_calls(site.bus.counters, "failed") as failures:

            async def has_met_fault() -> bool:
                return bool(failures.ended) or self._is_down() or await self._has_sent_all()

            await site.inject(site.second)
            with fast_loop().fast():
                await until(has_met_fault, pause=1)
            yield

    @asynccontextmanager
    async def _failing_server(self) -> AsyncIterator[None]:
        with self._site.partner.failing(self._fault):
            await self._site.until_red()
            yield

    @asynccontextmanager
    async def _failing_sender(self) -> AsyncIterator[None]:
        site = self._site
        if self._fault == "wrong document":
            await site.is_taken(PAGE)
            yield
            return
        proxy = site.partner.proxy
        proxy.has_broken = False
        proxy.break_in = b64encode(site.second) if self._name == "smtp" else site.second[-8:]
        sending = asyncio.ensure_future(site.is_taken(site.second))
        await until(lambda: proxy.has_broken)
        if self._fault == "vanishes":
            proxy.cut()
        yield
        proxy.cut()
        await sending


@pytest.mark.parametrize(("kind", "name", "fault", "count"), list_cases())
@on_fast_loop
@pytest.mark.soak(ci_step=3)
async def test_an_adapter_that_is_closed_while_its_partner_fails_leaves_nothing(
    kind: str, name: str, fault: Fault, count: int, tmp_path: Path
) -> None:
    census = Census()
    async with Site(kind, name, tmp_path).running(PARTNERS[kind][name]) as site:
        rounds = Rounds(site, fault)
        await rounds.close()
        assert await find_leftovers(census, rounds.close_while_broken, count) == {}


@pytest.mark.parametrize(("kind", "name", "fault", "count"), list_cases())
@on_fast_loop
@pytest.mark.soak(ci_step=9)
async def test_the_outages_of_a_partner_leave_nothing_in_an_adapter_that_stays_open(
    kind: str, name: str, fault: Fault, count: int, tmp_path: Path
) -> None:
    census = Census()
    async with Site(kind, name, tmp_path).running(PARTNERS[kind][name]) as site:
        assert await find_leftovers(census, Rounds(site, fault).break_and_repair, count) == {}


@pytest.mark.parametrize("count", [1, pytest.param(SOAK_ROUNDS, marks=pytest.mark.soak)])
@pytest.mark.parametrize(("kind", "name"), [(kind, name) for kind, names in WITHOUT_PARTNER.items() for name in names])
@on_fast_loop
@pytest.mark.soak(ci_step=1)
async def test_an_adapter_without_a_partner_leaves_nothing(kind: str, name: str, count: int, tmp_path: Path) -> None:
    example = Example(REGISTRY.components[kind, name])
    for member in example.options.get("any_of", ()):
        example.document["target"][member] = {"memory": member}
    config = example.load(tmp_path, REGISTRY)
    without = example.document | {
        "target": {"sink": {"memory": "sink"}},
        "route": {"idle": {"from": {"memory": "idle"}, "to": ["sink"]}},
    }
    census = Census()
    async with open_bus(config, REGISTRY, clock=fast_loop(), durable=False) as bus:

        async def open_and_close() -> None:
            await reload(bus, example.document)
            await reload(bus, without)

        await reload(bus, without)
        assert await find_leftovers(census, open_and_close, count) == {}
