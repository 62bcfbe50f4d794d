"""A sent interchange is matched with its acknowledgement. One that is refused or overdue is a problem."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from support import held_items
from support.interchanges import control, functional_ack, group, problems, ship, shipment, shipping, x12
from support.waiting import until

from esb import Delivery
from esb.config.loader import load
from esb.engine.store.outbox.engine_queries import message_state
from esb.features.counters.acknowledgements import close_acknowledgements, list_acknowledgements
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

WATCHED = 'acknowledged_within = "1h"\norder_by = "all"'
HOUR = 3600.0
REFUSAL = ("AK2*856*0001", "AK5*R*5", "AK9*R*1*1*0")
ORDERS = "UNB+UNOC:3+MILL:14+SHOP:14+260301:0930+77'UNH+1+DESADV:D:96A:UN'UNT+2+1'UNZ+1+77'"


@asynccontextmanager
async def watching(**options: Any) -> AsyncIterator[Harness]:
    async with open_harness(shipping(WATCHED, **options), real=["acks"]) as bus:
        bus.bus.maintenance.interval_s = 1e12
        yield bus


async def states(bus: Harness) -> list[str]:
    return [f"{item['state']} {item['title']}" for item in (await list_acknowledgements(control(bus), {}))["acks"]]


async def answer(bus: Harness, *bodies: str) -> list[str]:
    """Sends the bodies one after the other. Returns the reasons of all dead letters."""
    for body in bodies:
        await ship(bus, body, route="in")
    return [item.reason for item in await held_items.found(bus.bus.store, "dead")]


def contrl(*segments: str, sender: str = "SHOP") -> str:
    content = "".join(f"{segment}'" for segment in segments)
    return f"UNB+UNOC:3+{sender}+MILL+260301:0940+5'UNH+1+CONTRL:D:3:UN'{content}UNT+{len(segments) + 2}+1'UNZ+1+5'"


ACCEPTING = {
    "997": functional_ack(1),
    "999": functional_ack(1, "AK2*856*0001", "IK5*A", "AK9*A*1*1*1", kind="999"),
    "with noted errors": functional_ack(1, "AK2*856*0001", "AK5*E*5", "AK9*E*1*1*1"),
    "leading zeros": functional_ack("000000001"),
    "after a TA1 without zeros": x12("TA1*1*260301*0930*A*000", *group("FA", 9, "997", "AK1*SH*1", "AK9*A*1*1*1")),
    "beside an order": x12(*group("PO", 8, "850", "BEG*1"), *group("FA", 9, "997", "AK1*SH*1", "AK9*A*1*1*1")),
    "wrapped lines": "\r\n".join(functional_ack(1)[at : at + 80] for at in range(0, 320, 80)),
    "a line for each segment": functional_ack(1).replace("~", "\n"),
    "a wrong count": functional_ack(1).replace("SE*4", "SE*9"),
}


@pytest.mark.slow
@pytest.mark.parametrize("form", ACCEPTING)
@pytest.mark.soak(ci_step=2)
async def test_an_accepted_interchange_is_no_problem_and_its_answer_may_come_twice(form: str) -> None:
    async with watching() as bus:
        await ship(bus, shipment(), shipment())
        assert await answer(bus, ACCEPTING[form], ACCEPTING[form]) == []
        assert await states(bus) == ["waiting interchange 2 (group 2) to ZZ:SHOP"]


REFUSING = {
    "the 997 rejects it; message 0001: segments in error (code 5)": functional_ack(1, *REFUSAL),
    "the 997 rejects a part": functional_ack(1, "AK9*P*2*2*1"),
    "the 997 rejects a part; message 0002: rejected": functional_ack(1, "AK2*856*0002", "AK5*R", "AK9*A*2*2*1"),
    "the TA1 rejects it; duplicate (code 025)": x12("TA1*000000001*260301*0930*R*025"),
}


@pytest.mark.slow
@pytest.mark.parametrize("reason", REFUSING)
async def test_a_refusal_names_partner_number_and_message_until_it_is_closed(reason: str) -> None:
    async with watching() as bus:
        (uid,) = await ship(bus)
        await answer(bus, REFUSING[reason], functional_ack(1, number=901))
        assert await problems(bus) == [f"Interchange 1 (group 1) to ZZ:SHOP (message {uid}) is refused: {reason}"]
        await close_acknowledgements(control(bus), {"target": "shop", "reason": "corrected"})
        assert await problems(bus) == []


async def test_a_closed_refusal_stays_closed_when_the_partner_repeats_it() -> None:
    async with watching() as bus:
        await ship(bus)
        await answer(bus, functional_ack(1, *REFUSAL))
        await close_acknowledgements(control(bus), {"target": "shop", "reason": "corrected"})
        assert (await answer(bus, functional_ack(1, *REFUSAL)), await problems(bus)) == ([], [])


async def test_an_overdue_interchange_is_a_problem_after_a_restart_until_its_answer_comes(tmp_path: Path) -> None:
    registry = load_plugins()
    config = load(write_config(tmp_path, shipping(WATCHED), {}), registry)
    async with open_config_harness(config, registry, tmp_path) as bus:
        await ship(bus)
    async with open_config_harness(config, registry, tmp_path, real=["acks"], maintenance_s=1e12) as bus:
        await answer(bus, x12("TA1*000000001*260301*0930*A*000"))
        bus.clock.advance(HOUR - 1)
        assert await problems(bus) == []
        bus.clock.advance(1)
        (problem,) = await problems(bus)
        assert "is not acknowledged in time" in problem
        await answer(bus, functional_ack(1))
        assert await problems(bus) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "foreign",
    [
        functional_ack(2),
        functional_ack(1, sender="OTHER"),
        functional_ack(1, recipient="B"),
        functional_ack(1, code="IN"),
    ],
    ids=["number", "partner", "recipient", "kind of group"],
)
async def test_an_answer_to_something_else_is_a_dead_letter_and_ends_no_wait(foreign: str) -> None:
    async with watching() as bus:
        await ship(bus)
        (reason,) = await answer(bus, foreign)
        assert "no target with acknowledged_within has sent that" in reason
        assert len(await states(bus)) == 1


@pytest.mark.slow
@pytest.mark.parametrize("body", ["{}", functional_ack(1, "AK2*856*0001"), functional_ack(1).partition("SE*")[0]])
async def test_an_unreadable_answer_is_a_dead_letter(body: str) -> None:
    async with watching() as bus:
        await ship(bus)
        (reason,) = await answer(bus, body)
        assert ("cannot be read" in reason, len(await states(bus))) == (True, 1)


@pytest.mark.slow
async def test_an_answer_counts_before_the_delivery_is_settled() -> None:
    async with watching() as bus:

        async def answer_first(delivery: Delivery) -> str:
            uid = (await bus.send("in", functional_ack(1))).id

            async def is_done() -> bool:
                return (await bus.bus.store.read(message_state, uid)).state == "done"

            await until(is_done, pause=0)
            return "down"

        bus.targets["shop"].answer(answer_first)
        await ship(bus)
        await bus.advance(2 * HOUR)
        assert (len(bus.targets["shop"].taken), await states(bus)) == (1, [])


@pytest.mark.slow
@pytest.mark.parametrize(("script", "count"), [(["400"], 0), (["timeout", "400"], 1), (["down", "ok"], 1)])
async def test_the_time_runs_only_when_the_partner_may_have_the_interchange(script: list[str], count: int) -> None:
    async with watching() as bus:
        bus.targets["shop"].answer(*script)
        await ship(bus)
        await bus.advance(2 * HOUR)
        assert len(await problems(bus)) == count


async def test_a_file_with_its_own_numbers_is_watched_by_group_and_its_acknowledgements_are_not() -> None:
    groups = [*group("SH", 5, "856"), *group("IN", 5, "810"), *group("FA", 6, "997", "AK1*PO*1", "AK9*A*1*1*1")]
    async with watching(do="[]") as bus:
        await ship(bus, x12(*groups, sender="MILL", recipient="SHOP", number=44), "%PDF")
        await answer(bus, functional_ack(5, code="IN"))
        assert await states(bus) == ["waiting interchange 44 (group 5) to ZZ:SHOP"]
        await answer(bus, x12("TA1*44*260301*0930*R*024"))
        assert [item.split()[0] for item in await states(bus)] == ["refused"] * 3


async def test_each_answer_ends_one_wait_when_own_numbers_repeat() -> None:
    body = x12(*group("SH", 1, "856"), sender="MILL", recipient="SHOP")
    async with watching(do="[]") as bus:
        await ship(bus, body, body)
        await answer(bus, functional_ack(1), functional_ack(1))
        assert len(await states(bus)) == 1
        await answer(bus, functional_ack(1, number=901))
        assert await states(bus) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answers", "left", "dead"),
    [
        ([contrl("UCI+77+MILL:14+SHOP:14+7")], [], 0),
        ([contrl("UCI+0077+SHOP+MILL+8")], [], 0),
        ([contrl("UCI+77+MILL+SHOP+8"), contrl("UCI+77+MILL+SHOP+7", "UCM+1+DESADV+4+12")], ["refused"], 0),
        ([contrl("UCI+77+MILL+SHOP+4+26"), contrl("UCI+77+MILL+SHOP+8")], ["refused"], 0),
        ([contrl("UCI+77+MILL+OTHER+7", sender="OTHER")], ["waiting"], 1),
        ([contrl("UCI+77+MILL+OTHER+7")], ["waiting"], 1),
    ],
)
async def test_a_contrl_is_matched_by_partners_and_reference(answers: list[str], left: list[str], dead: int) -> None:
    async with watching(do="[]", kind="edifact") as bus:
        await ship(bus, ORDERS)
        assert len(await answer(bus, *answers)) == dead
        assert await states(bus) == [f"{state} interchange 77 to SHOP" for state in left]
