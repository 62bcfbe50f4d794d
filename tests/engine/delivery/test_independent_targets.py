"""A target whose steps fail holds up no other target of the message, and gets the message after a fix."""

import asyncio
import json
from typing import Any

import pytest
from support import held_items
from support.message_outcomes import fate

from esb.admin.store.dead_letter_queries import Selection
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.errors import Invalid
from esb.plugin.sources import Incoming
from esb.plugin.targets import Reply
from esb.testing.harness import Harness, open_harness

HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n[map.pay]\nsum = "body.sum * 2"\n'
TARGETS = "".join(f'[target.{name}]\nmemory = "{name}"\n' for name in ("erp", "bank", "log"))
PAY = '{ target = "bank", do = [{ map = "pay" }, { write = "json" }] }'


def config_text(to: str, do: str = "", more: str = "", reply: str = "") -> str:
    source = f'from = {{ http = "POST /r"{reply} }}'
    return f'{HEAD}{TARGETS}[route.r]\n{source}\ndo = [{{ read = "json" }}{do}]\nto = [{to}]\n{more}'


def got(bus: Harness) -> dict[str, list[Any]]:
    """The deliveries of each target that has any."""
    return {name: [json.loads(body) for body in item.bodies] for name, item in bus.targets.items() if item.bodies}


async def sent(bus: Harness, **body: Any) -> str:
    accepted = await bus.send("r", json.dumps(body))
    await bus.settled()
    return accepted.id


async def mended(bus: Harness, uid: str, **body: Any) -> None:
    """Edits a held message and releases it, as an operator would."""
    await held_items.edit(bus.bus.store, uid, json.dumps(body).encode(), OperatorAction(what="edit"))
    await held_items.release(bus.bus.store, "quarantine", Selection(ids=(uid,)), OperatorAction(what="release"))
    bus.bus.outbound.wake()
    await bus.settled()


async def test_a_target_whose_steps_fail_holds_up_no_other_and_gets_the_message_after_a_fix() -> None:
    async with open_harness(
        config_text(f'"erp", {PAY}, "route:log"', more='[route.log]\nfrom = { route = true }\nto = ["log"]\n')
    ) as bus:
        uid = await sent(bus, id=1)
        assert got(bus) == {"erp": [{"id": 1}], "log": [{"id": 1}]}
        state, reason = await fate(bus, uid)
        assert state == "quarantined"
        assert reason.startswith("to bank: ")
        assert "sum" in reason
        opened = await held_items.show(bus.bus.store, uid)
        assert opened is not None
        assert (opened.step, opened.code, opened.place) == ("map", "M251", "map.pay.sum")
        await mended(bus, uid, id=1, sum=2)
        assert got(bus) == {"erp": [{"id": 1}], "log": [{"id": 1}], "bank": [{"sum": 4}]}
        assert await fate(bus, uid) == ("done", "")
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_each_failed_target_has_its_reason_and_the_message_ends_when_all_fail() -> None:
    keep = '{ target = "log", do = [{ keep = "body.id.big", reason = "small" }] }'
    async with open_harness(config_text(f'"erp", {PAY}, {keep}')) as bus:
        _, reason = await fate(bus, await sent(bus, id=1))
        assert [part.split(":")[0] for part in reason.split("; ")] == ["to bank", "to log"]
    async with open_harness(config_text(f"{PAY}, {keep}")) as bus:
        state, reason = await fate(bus, await sent(bus, id=1))
        assert (state, reason.startswith("to ")) == ("quarantined", False)
        assert got(bus) == {}


@pytest.mark.slow
async def test_a_message_that_one_target_drops_goes_to_the_others_and_is_done() -> None:
    keep = '{ target = "log", do = [{ keep = "body.big", reason = "small" }] }'
    for to, others in ((f'{keep}, "erp"', {"erp": [{"big": False}]}), (f'{keep}, "topic:all"', {}), (keep, None)):
        async with open_harness(config_text(to)) as bus:
            uid = await sent(bus, big=False)
            assert got(bus) == (others or {})
            output = ("dropped", "small") if others is None else ("done", "to log: small")
            assert await fate(bus, uid) == output
            assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_target_that_is_named_twice_gets_each_in_its_own_place_and_none_twice() -> None:
    twice = '"erp", { target = "bank", do = [{ set = { "body.a" = "body.x" } }] }, { target = "bank", do = [{ set = { "body.b" = "1" } }] }'
    async with open_harness(config_text(twice)) as bus:
        uid = await sent(bus, id=1)
        assert got(bus) == {"erp": [{"id": 1}]}
        await mended(bus, uid, id=1, x=2)
        body = {"id": 1, "x": 2}
        assert got(bus) == {"erp": [{"id": 1}], "bank": [{**body, "a": 2}, {**body, "b": 1}]}


async def test_a_routing_slip_goes_to_all_its_stops_or_to_none() -> None:
    slip = '"log", { slip = "{body.slip}", allow = ["erp", { target = "bank", do = [{ map = "pay" }, { write = "json" }] }] }'
    async with open_harness(config_text(slip)) as bus:
        uid = await sent(bus, slip="erp,bank")
        assert got(bus) == {"log": [{"slip": "erp,bank"}]}
        await mended(bus, uid, slip="erp,bank", sum=1)
        assert got(bus) == {
            "log": [{"slip": "erp,bank"}],
            "erp": [{"slip": "erp,bank", "sum": 1}],
            "bank": [{"sum": 2}],
        }


async def test_no_target_gets_a_message_that_is_refused_to_its_sender() -> None:
    async with open_harness(config_text(f'"erp", {PAY}', more='bad = "reply 422"\n')) as bus:
        with pytest.raises(Invalid):
            await bus.send("r", '{"id": 1}')
        await bus.settled()
        assert got(bus) == {}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reply", "status"), [('{ from = "erp", timeout = "5s" }', 200), ('"200 after delivered"', 502)]
)
async def test_a_sender_waiting_for_one_target_gets_its_answer_and_one_waiting_for_all_gets_the_failure(
    reply: str, status: int
) -> None:
    async with open_harness(config_text(f'"erp", {PAY}', reply=f", reply = {reply}")) as bus:
        bus.targets["erp"].answer(Reply(status=200, body=b"taken"))
        accepted = await bus.send("r", '{"id": 1}')
        assert accepted.reply is not None
        assert accepted.reply.status == status


@pytest.mark.slow
@pytest.mark.parametrize("do", ["", ', { split = "body" }'])
async def test_a_sender_is_not_asked_to_resend_a_message_that_some_targets_have(do: str) -> None:
    """A source that puts aside what was refused, and rejected rows, would bring it to them twice."""
    async with open_harness(config_text(f'"erp", {PAY}', do)) as bus:
        body = b'[{"id": 1}, "no order"]' if do else b'{"id": 1}'
        accepted = await bus.bus.inbound.inject("r", Incoming(body=body, source_id="1"))
        await bus.settled()
        assert accepted.planned is not None
        outcome = await asyncio.wait_for(accepted.planned(), 60)
        assert outcome.state == ("split" if do else "open")
        assert [raw for _, raw, _ in outcome.rejected] == []


async def test_a_message_that_is_dead_for_one_target_is_reported_beside_a_delivery_that_another_did_not_take() -> None:
    async with open_harness(config_text(f'"erp", {PAY}', more='bad = "dead"\n')) as bus:
        bus.targets["erp"].answer("422")
        uid = await sent(bus, id=1)
        assert (await fate(bus, uid))[0] == "dead"
        dead = await held_items.found(bus.bus.store, "dead")
        assert [(item.kind, item.target) for item in dead] == [("delivery", "erp"), ("message", "")]
        await held_items.edit(bus.bus.store, uid, b'{"id": 1, "sum": 1}', OperatorAction(what="edit"))
        await held_items.release(bus.bus.store, "dead", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert got(bus) == {"erp": [{"id": 1}], "bank": [{"sum": 2}]}
        assert (await fate(bus, uid))[0] == "done"
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_delivery_that_is_released_ends_its_message_though_another_target_had_dropped_it() -> None:
    keep = '{ target = "log", do = [{ keep = "body.big", reason = "small" }] }'
    async with open_harness(config_text(f'"erp", {keep}')) as bus:
        bus.targets["erp"].answer("422")
        uid = await sent(bus, big=False)
        assert await fate(bus, uid) == ("dead", "to log: small")
        assert [item.kind for item in await held_items.found(bus.bus.store, "dead")] == ["delivery"]
        await held_items.release(bus.bus.store, "dead", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert await fate(bus, uid) == ("done", "to log: small")
        assert (await bus.bus.store.query(check_accounting_now)).balanced
