"""The release of a caller neither repeats the work of its called route, nor leaves a correction out."""

import json

import pytest
from support import held_items
from support.message_outcomes import fate
from support.released_orders import (
    CONFIRM,
    CREATE,
    FIND,
    ORDER,
    call,
    config_text,
    correct,
    counts,
    is_finished,
    refused,
    release,
    reply,
)
from support.small_configs import found

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import discard_held, release_held
from esb.engine.store.journal_chain import OperatorAction
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

IMPATIENT_CALLS = {
    "ask": '{ ask = "route:a", with = "{body}", timeout = "10m" }',
    "saga": '{ saga = [{ ask = "route:a", with = "{body}" }], timeout = "10m" }',
}


async def test_a_release_does_not_repeat_a_called_message_that_waits_for_an_earlier_number() -> None:
    resequence = '{ resequence = "{body.number}", gap = "15m" }'
    async with open_harness(config_text(call("a"), a=f"{resequence}, {CREATE}")) as bus:
        uid = await refused(bus, ORDER | {"number": 5})
        await release(bus, uid)
        await bus.advance(1800)
        await release(bus, uid)
        assert counts(bus, "create", "out") == [1, 1]
        assert await is_finished(bus, uid)


@pytest.mark.parametrize("step", IMPATIENT_CALLS)
async def test_a_released_caller_waits_for_its_called_message_that_is_behind_another_one(step: str) -> None:
    text = config_text(IMPATIENT_CALLS[step], a=f"{FIND}, {CREATE}") + 'order_by = "{body.note}"'
    async with open_harness(text) as bus:
        bus.targets["find"].answer(*["down"] * 1000)
        bus.targets["create"].answer(*[reply()] * 3)
        uids = [(await bus.send("r", json.dumps(ORDER | {"ref": ref}))).id for ref in ("A-1", "A-2")]
        await bus.advance(660)
        assert [(await fate(bus, uid))[0] for uid in uids] == ["quarantined"] * 2
        await release(bus, None)
        bus.targets["find"].forget()
        bus.targets["find"].answer(*[reply()] * 3)
        await bus.advance(600)
        assert counts(bus, "create", "out") == [2, 2]
        assert await is_finished(bus, uids[1])


async def test_a_caller_and_its_called_message_that_are_both_held_write_once() -> None:
    lenient = '{ ask = ["route:a"], with = "{body}", missing = "null", into = "local.a" }'
    to_number = '{ set = { "body.note" = "int(body.note)" } }'
    async with open_harness(config_text(lenient, CONFIRM, a=f"{to_number}, {CREATE}")) as bus:
        uid = await refused(bus)
        held = await held_items.found(bus.bus.store, "quarantine")
        assert len(held) == 2
        for item in held:
            await correct(bus, item.id, note="2")
        await release(bus, uid)
        await release(bus, None)
        assert counts(bus, "create", "out") == [1, 1]
        assert await is_finished(bus, uid)


async def test_a_release_of_all_items_writes_once_in_a_called_route() -> None:
    async with open_harness(config_text(call("a"), a=call("b"), b=f"{CREATE}, {CONFIRM}")) as bus:
        uid = await refused(bus)
        await release(bus, None)
        assert counts(bus) == [1, 2, 1]
        assert await is_finished(bus, uid)


async def test_a_correction_of_a_called_message_that_still_waits_needs_a_choice() -> None:
    async with open_harness(config_text(IMPATIENT_CALLS["ask"], a=f"{FIND}, {CREATE}")) as bus:
        bus.targets["find"].answer(*["down"] * 1000)
        uid = (await bus.send("r", json.dumps(ORDER))).id
        await bus.advance(660)
        await correct(bus, uid, ref="A-2")
        (undecided,) = (await release(bus, uid))["undecided"]
        assert undecided["reason"].endswith("release it with --send-changed")


@pytest.mark.parametrize("routes", [{"a": f"{CREATE}, {CONFIRM}"}, {"a": call("b"), "b": f"{CREATE}, {CONFIRM}"}])
async def test_a_release_of_all_items_takes_a_correction_into_the_called_route(routes: dict[str, str]) -> None:
    async with open_harness(config_text(call("a"), **routes)) as bus:
        uid = await refused(bus)
        await correct(bus, uid, note="second")
        await release(bus, None)
        assert bus.targets["confirm"].bodies == [b'"second"']
        assert counts(bus) == [1, 2, 1]
        assert await is_finished(bus, uid)


WRITES = '{ enrich = "create", with = "{body}", into = "local.order" }, ' + CONFIRM.replace("body.note", "body")
SPLIT = '{ split = "body.lines" }'
IDLE_GROUP = '{ gather = "all", until = { idle = "10m" } }'
GROUP_OF_ONE = '{ gather = "all", until = { count = "1", max_age = "1h" } }'
PASSING_ON = {
    "split": config_text(call("a"), a=f"{SPLIT}, {WRITES}"),
    "split and gather": config_text(call("a"), a=f'{SPLIT}, {{ gather = "split" }}, {WRITES}'),
    "gather": config_text(call("a"), a=f"{GROUP_OF_ONE}, {WRITES}"),
    "handover": config_text(call("a"), b=WRITES) + '[route.a]\nfrom = { route = true }\nto = ["route:b"]\n',
}
WITH_LINES = ORDER | {"lines": [ORDER]}
each_way = pytest.mark.parametrize("text", PASSING_ON.values(), ids=PASSING_ON)


@each_way
async def test_a_called_message_that_has_passed_its_work_on_does_not_run_again(text: str) -> None:
    async with open_harness(text) as bus:
        uid = await refused(bus, WITH_LINES)
        await release(bus, uid)
        state, reason = await fate(bus, uid)
        assert state == "quarantined"
        assert reason.endswith("confirm: status 422")
        await release(bus, None)
        assert counts(bus) == [1, 2, 1]
        assert await is_finished(bus, uid)


@each_way
async def test_a_correction_that_cannot_reach_passed_work_gets_a_warning(text: str) -> None:
    async with open_harness(text) as bus:
        uid = await refused(bus, WITH_LINES)
        assert (await release(bus, uid))["warnings"] == []
        await correct(bus, uid, lines=[{"ref": "A-2"}])
        (warning,) = (await release(bus, uid))["warnings"]
        assert warning.startswith(f"the correction of {uid} does not reach what route:a has split")
        assert counts(bus) == [1, 1, 0]


@each_way
@pytest.mark.parametrize("insists", [False, True])
async def test_a_release_holds_passed_work_until_it_is_corrected_too(text: str, insists: bool) -> None:
    async with open_harness(text) as bus:
        uid = await refused(bus, WITH_LINES)
        (part,) = [item.id for item in await held_items.found(bus.bus.store, "quarantine") if item.id != uid]
        await correct(bus, uid, lines=[{"ref": "A-2"}])
        for name in (None, part):
            response = await release(bus, name)
            assert response["outdated"] == [part]
            assert response["warnings"][0].startswith(f"{part} lacks the correction of {uid}")
        assert counts(bus) == [1, 1, 0]
        if not insists:
            body = (await held_items.show(bus.bus.store, part)).original.data
            await held_items.edit(bus.bus.store, part, body + b" ", OperatorAction(what="edit"))
        await release_held(create_control_bus(bus.bus), {"kind": "held", "ids": [part], "keep_newer": not insists})
        await bus.settled()
        assert counts(bus, "confirm") == [2]


async def test_a_release_holds_the_dead_letter_of_a_group_whose_second_caller_was_corrected() -> None:
    pair = GROUP_OF_ONE.replace('"1"', '"2"')
    called = '[route.a]\nfrom = { route = true, reply = "from:confirm" }\nto = ["confirm"]\n'
    called += f'do = [{{ read = "json" }}, {pair}]'
    async with open_harness(config_text(call("a")) + called) as bus:
        bus.targets["confirm"].answer("422")
        for _ in range(2):
            uid = (await bus.send("r", json.dumps(ORDER))).id
        await bus.advance(660)
        await correct(bus, uid, note="second")
        response = await release_held(create_control_bus(bus.bus), {"kind": "dead", "all": True})
        assert (response["released"], len(response["outdated"])) == (0, 1)


@each_way
async def test_a_release_sends_work_that_was_passed_on_after_the_correction(text: str) -> None:
    async with open_harness(text.replace(call("a"), f"{CONFIRM}, {call('a')}")) as bus:
        uid = await refused(bus, WITH_LINES)
        await correct(bus, uid, note="second", lines=[ORDER])
        bus.targets["confirm"].forget()
        bus.targets["confirm"].answer(reply(), "422", reply())
        await release(bus, uid)
        assert (await release(bus, None))["released"] == 2


async def test_a_caller_and_a_part_with_the_same_correction_need_no_choice() -> None:
    async with open_harness(config_text(call("a"), a=f"{CREATE}, {SPLIT}, {CONFIRM}")) as bus:
        uid = await refused(bus, WITH_LINES)
        for item in await held_items.found(bus.bus.store, "quarantine"):
            await correct(bus, item.id, note="second", lines=[{"note": "second"}])
        await release(bus, None)
        assert bus.targets["confirm"].bodies == [b'"second"']
        assert counts(bus) == [1, 2, 1]
        assert await is_finished(bus, uid)


@each_way
async def test_work_that_was_passed_on_and_discarded_can_start_anew(text: str) -> None:
    async with open_harness(text) as bus:
        uid = await refused(bus, WITH_LINES)
        others = [item.id for item in await held_items.found(bus.bus.store, "quarantine") if item.id != uid]
        await discard_held(create_control_bus(bus.bus), {"kind": "quarantine", "ids": others, "reason": "undone"})
        await release(bus, uid, choice="from-start")
        first, second = bus.targets["create"].bodies
        assert first == second
        assert await is_finished(bus, uid)


async def test_a_release_does_not_add_a_called_message_to_its_group_again() -> None:
    async with open_harness(config_text(call("a"), a=f"{IDLE_GROUP}, {WRITES}")) as bus:
        uid = await refused(bus)
        await release(bus, uid)
        await bus.advance(700)
        await release(bus, None)
        (group,) = bus.targets["create"].bodies
        assert group.count(b"A-1") == 1
        assert await is_finished(bus, uid)


async def test_the_not_found_of_a_group_is_not_replaced_by_the_reply_to_an_empty_one() -> None:
    called = f'{SPLIT}, {{ gather = "split" }}, {{ enrich = "create", with = "{{body}}", into = "local.order" }}'
    text = config_text(call("a"), a=called).replace('reply = "yes"', 'reply = "no", status = 404')
    async with open_harness(text) as bus:
        uid = await refused(bus, WITH_LINES)
        before = await fate(bus, uid)
        await release(bus, uid)
        assert await fate(bus, uid) == before
        assert counts(bus, "create") == [1]
        await release(bus, uid, choice="from-start")
        first, second = bus.targets["create"].bodies
        assert first == second


async def test_a_reply_that_comes_during_a_release_from_the_start_is_used_without_a_second_call() -> None:
    text = config_text(FIND, call("a"), a=f"{IDLE_GROUP}, {WRITES}")
    async with open_harness(text) as bus:
        uid = await refused(bus)
        bus.targets["confirm"].forget()
        bus.targets["confirm"].answer(reply(), reply())
        await bus.bus.pauses.pause("target", "find", "holds the released caller before its call")
        await release(bus, uid, choice="from-start")
        await bus.advance(700)
        await bus.bus.pauses.resume("target", "find")
        await bus.advance(700)
        assert counts(bus) == [1, 1, 1]
        assert await is_finished(bus, uid)


REPLY = '{ reply = "early" }'
GROUP_OF_TWO = GROUP_OF_ONE.replace('"1"', '"2"')
HANDOVER = '[route.a]\nfrom = { route = true }\nto = ["route:b"]\n'
GROUPS = {
    "idle": (config_text(call("a"), a=IDLE_GROUP), False),
    "two": (config_text(call("a"), a=GROUP_OF_TWO), False),
    "idle parts": (config_text(call("a"), a=f"{SPLIT}, {IDLE_GROUP}"), False),
    "handover": (config_text(call("a"), b=IDLE_GROUP) + HANDOVER, False),
    "one": (config_text(call("a"), a=GROUP_OF_ONE), True),
    "two parts": (config_text(call("a"), a=f"{SPLIT}, {GROUP_OF_TWO}"), True),
    "own parts": (config_text(call("a"), a=f'{SPLIT}, {{ gather = "split" }}'), True),
    "reply first": (config_text(call("a"), a=f"{REPLY}, {IDLE_GROUP}"), True),
}


@pytest.mark.parametrize(("text", "gets_reply"), GROUPS.values(), ids=GROUPS)
async def test_the_check_warns_of_exactly_the_calls_that_a_group_leaves_without_a_reply(
    text: str, gets_reply: bool
) -> None:
    async with open_harness(text) as bus:
        await bus.send("r", json.dumps({"lines": [ORDER, ORDER]}))
        await bus.advance(4000)
        assert counts(bus, "out") == [gets_reply]
        assert any(warning.code == "W625" for warning in found(text)) != gets_reply
