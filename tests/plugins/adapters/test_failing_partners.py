"""Each adapter meets a partner that hangs, one that vanishes, and one that responds with the wrong document. Nothing is
lost while the status is green."""

import asyncio
from base64 import b64encode
from pathlib import Path

import pytest
from support.adapter_sites import (
    FETCHING,
    LISTENING,
    READING,
    REGISTRY,
    WITHOUT_PARTNER,
    WRITING,
    Site,
    soon,
    with_each_fault,
)
from support.failing_partners import PAGE, Fault
from support.fast_loop import fast_loop, on_fast_loop
from support.waiting import prolong_fault, until

pytestmark = pytest.mark.slow


@pytest.mark.quick
def test_each_adapter_is_listed() -> None:
    for kind, names in {"source": [*FETCHING, *LISTENING], "target": [*WRITING, *READING]}.items():
        shipped = [item.name for item in REGISTRY.components.values() if item.kind == kind]
        assert sorted([*names, *WITHOUT_PARTNER[kind]]) == sorted(shipped)


@with_each_fault(FETCHING)
@on_fast_loop
async def test_a_source_reports_its_partner_and_then_fetches_what_it_missed(
    name: str, fault: Fault, tmp_path: Path
) -> None:
    async with Site("source", name, tmp_path).running(FETCHING[name]) as site:
        assert await site.is_taken(site.sample.body)
        await until(site.is_green)
        with site.partner.failing(fault):
            sending = None if name == "sql" else asyncio.ensure_future(site.is_taken(site.second))
            await site.until_red()
            assert name == "file" or "folder missing" not in str(await site.problems()), "it is the server that fails"
        sending = sending or asyncio.ensure_future(site.is_taken(site.second))
        await soon(lambda: len(site.arrived) > 1, "the second message arrives")
        await soon(site.is_green, "the status is green again")
        sending.cancel()


@with_each_fault(LISTENING)
@on_fast_loop
@pytest.mark.soak(ci_step=1)
async def test_a_listener_confirms_and_passes_on_only_whole_messages(name: str, fault: Fault, tmp_path: Path) -> None:
    async with Site("source", name, tmp_path).running(LISTENING[name]) as site:
        await until(lambda: name != "serial" or site.bus.services.open_connections.total())
        await until(lambda: site.is_taken(site.sample.body))
        confirmed = 2
        if fault == "wrong document":
            confirmed += await site.is_taken(PAGE)
        else:
            site.partner.proxy.break_in = b64encode(site.second) if name == "smtp" else site.second[-8:]
            sending = asyncio.ensure_future(site.is_taken(site.second))
            await until(lambda: site.partner.proxy.has_broken)
            if fault == "hangs":
                with fast_loop().fast():
                    await prolong_fault(60)
            site.partner.proxy.cut()
            assert not await sending
        assert await site.is_taken(site.second)
        await until(lambda: not site.bus.store.backlog.has_waiting("out"))
        assert len(site.arrived) == confirmed


@with_each_fault(WRITING, shift=1)
@on_fast_loop
async def test_a_target_reports_its_partner_and_is_green_only_when_the_message_has_arrived(
    name: str, fault: Fault, tmp_path: Path
) -> None:
    async with Site("target", name, tmp_path).running(WRITING[name]) as site:
        await site.inject(site.sample.body)
        await until(lambda: site.arrived and not site.bus.store.backlog.has_waiting("out"))
        assert await site.is_green()
        with site.partner.failing(fault):
            await site.inject(site.second)
            await site.until_red()
        await soon(site.has_second_ended, "the message arrives, or is held for an operator")


@with_each_fault(READING)
@on_fast_loop
@pytest.mark.soak(ci_step=1)
async def test_a_target_that_reads_reports_its_partner(name: str, fault: Fault, tmp_path: Path) -> None:
    async with Site("target", name, tmp_path).running(READING[name]) as site:
        with site.partner.failing(fault):
            await site.inject(site.sample.body)
            await site.until_red()
