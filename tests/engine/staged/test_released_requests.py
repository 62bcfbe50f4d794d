"""A release goes on where the route has failed: a write that has succeeded is not sent again."""

import json
from pathlib import Path
from typing import Any

import pytest
from support import held_items
from support.message_outcomes import fate
from support.released_orders import (
    CONFIRM,
    CREATE,
    FIND,
    ORDER,
    SAGA,
    call,
    config_text,
    correct,
    counts,
    ids,
    is_finished,
    refused,
    release,
    reply,
)

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held, show_held
from esb.admin.held.failed_deliveries import Planning, try_items
from esb.admin.store.dead_letter_queries import Selection
from esb.admin.store.replay import Selected
from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.plugin.targets import Reply
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

UNNAMED_BODIES = """SELECT id FROM body b WHERE NOT EXISTS (SELECT 1 FROM message WHERE b.id IN (body, edited))
AND NOT EXISTS (SELECT 1 FROM delivery WHERE b.id IN (body, edited))"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "writes"),
    [
        pytest.param(config_text(CREATE, CONFIRM), 1, id="enrich"),
        pytest.param(config_text('{ ask = ["create", "confirm"], into = "local.both" }'), 1, id="ask"),
        pytest.param(config_text(SAGA.replace("UNDO", "")), 1, id="saga without undo"),
        pytest.param(
            config_text('{ loop = "create", into = "body.job", while = "body.job.id < 9", most = 5 }', CONFIRM),
            3,
            id="loop",
        ),
        pytest.param(
            config_text(
                CREATE.replace(" }", ", items = '[body.id]', cursor = 'body.id < 8 ? 1 : null', page = 'p' }"), CONFIRM
            ),
            2,
            id="pages",
        ),
        pytest.param(config_text(call("a"), CONFIRM, a=CREATE), 1, id="after a called route"),
        pytest.param(config_text(call("a"), a=f"{CREATE}, {CONFIRM}"), 1, id="in a called route"),
        pytest.param(config_text(call("a"), a=call("b"), b=f"{CREATE}, {CONFIRM}"), 1, id="two routes deep"),
    ],
)
async def test_r20_a_release_sends_the_refused_request_under_a_new_id_and_no_other(text: str, writes: int) -> None:
    async with open_harness(text) as bus:
        uid = await refused(bus)
        assert counts(bus) == [writes, 1, 0]
        assert (await release(bus, uid))["released"] == 1
        assert counts(bus) == [writes, 2, 1]
        assert len(set(ids(bus, "confirm"))) == 2
        assert await is_finished(bus, uid)


@pytest.mark.slow
async def test_a_request_that_only_reads_is_sent_again_and_a_write_keeps_its_answer() -> None:
    confirm = CONFIRM.replace("body.note", "local.found.id} {local.order.id")
    async with open_harness(config_text(FIND, CREATE, confirm.replace(" }", ', miss = "park" }'))) as bus:
        await release(bus, await refused(bus), "parked")
        assert [item.body for item in bus.targets["confirm"].received] == [b'"7 7"', b'"8 7"']
        assert counts(bus, "find", "create", "out") == [2, 1, 1]


@pytest.mark.slow
async def test_writes_stay_final_through_releases_that_fail_before_and_behind_them() -> None:
    steps = '{ set = { "body.a" = "body.early" } }', CREATE, '{ set = { "body.b" = "body.late" } }'
    async with open_harness(config_text(*steps)) as bus:
        uid = await refused(bus, ORDER | {"early": "x"})
        for fields in ({"early": "x"}, {}, {"early": "x", "late": "y"}):
            await correct(bus, uid, **fields)
            assert (await release(bus, uid, "held"))["released"] == ("late" in fields)
        assert counts(bus, "create", "out") == [1, 1]


@pytest.mark.slow
async def test_a_write_that_was_answered_with_not_found_is_sent_again() -> None:
    async with open_harness(config_text(CREATE)) as bus:
        bus.targets["create"].answer(Reply(status=404))
        await release(bus, await refused(bus))
        assert counts(bus, "create", "out") == [2, 1]


@pytest.mark.slow
async def test_each_part_and_each_gathered_message_keeps_its_own_writes() -> None:
    async with open_harness(config_text('{ split = "body.orders" }', CREATE, CONFIRM)) as bus:
        bus.targets["confirm"].answer("422")
        await refused(bus, {"orders": [ORDER, ORDER]})
        assert (await release(bus, None))["released"] == 2
        assert counts(bus) == [2, 4, 2]
    steps = [step.replace("{body.", "{body[0].") for step in (CREATE, CONFIRM)]
    async with open_harness(
        config_text('{ gather = "{body.ref}", until = { count = "1", idle = "1m" } }', *steps)
    ) as bus:
        await refused(bus)
        await release(bus, None)
        assert counts(bus) == [1, 2, 1]


@pytest.mark.slow
async def test_a_recipient_that_failed_behind_a_write_gets_the_message_alone() -> None:
    late = '["out", { target = "cancel", do = [{ set = { "body.b" = "body.late" } }] }]'
    async with open_harness(config_text(CREATE).replace('["out"]', late)) as bus:
        uid = await refused(bus)
        await correct(bus, uid, late="y")
        await release(bus, uid)
        assert counts(bus, "create", "out", "cancel") == [1, 1, 1]
        assert await is_finished(bus, uid)


@pytest.mark.slow
async def test_a_request_with_an_unknown_outcome_keeps_its_id_and_cannot_change_unasked() -> None:
    async with open_harness(config_text(CREATE)) as bus:
        bus.targets["create"].answer("timeout", "timeout")
        uid = await refused(bus)
        await release(bus, uid)
        await correct(bus, uid, ref="A-2")
        assert (await release(bus, uid, choice="keep-answers"))["released"] == 0
        await correct(bus, uid)
        await release(bus, uid)
        sent = bus.targets["create"].received
        assert [(item.id, item.maybe_sent) for item in sent] == [(sent[0].id, later) for later in (False, True, True)]
        assert await is_finished(bus, uid)


WRITING = {
    "enrich": config_text(CREATE, CONFIRM),
    "saga": config_text('{ saga = [{ ask = "create", with = "{body.ref}" }] }', CONFIRM),
    "called route": config_text(call("a"), a=f"{CREATE}, {CONFIRM}"),
}
WRITING["ordered routes"] = WRITING["called route"].replace("\ndo =", '\norder_by = "{body.note}"\ndo =')
WRITES_BY_CHOICE = {"keep-answers": 1, "send-changed": 2}


@pytest.mark.slow
@pytest.mark.parametrize("choice", WRITES_BY_CHOICE)
@pytest.mark.parametrize("way", WRITING)
async def test_a_correction_that_changes_a_write_needs_a_choice(way: str, choice: str) -> None:
    writes = WRITES_BY_CHOICE[choice]
    async with open_harness(WRITING[way]) as bus:
        uid = await refused(bus)
        await correct(bus, uid, ref="A-2")
        response = await release(bus, uid)
        assert (response["released"], [item["id"] for item in response["undecided"]]) == (0, [uid])
        await release(bus, uid, choice=choice)
        assert counts(bus) == [writes, 2, 1]
        assert len(set(ids(bus, "create"))) == writes
        assert await is_finished(bus, uid)


@pytest.mark.slow
@pytest.mark.parametrize("text", [config_text(CREATE, CONFIRM), config_text(call("a"), a=f"{CREATE}, {CONFIRM}")])
async def test_a_correction_of_the_refused_request_needs_no_choice_also_at_the_same_target(text: str) -> None:
    async with open_harness(text.replace('enrich = "confirm"', 'enrich = "create"')) as bus:
        bus.targets["create"].answer(reply(), "422")
        uid = await refused(bus)
        await correct(bus, uid, note="second")
        await release(bus, uid)
        assert [item.body for item in bus.targets["create"].received[1:]] == [b'"first"', b'"second"']


@pytest.mark.slow
async def test_a_write_that_changes_with_a_new_answer_holds_the_message_in_the_route() -> None:
    async with open_harness(config_text(FIND, CREATE.replace("body.ref", "local.found.id"), CONFIRM)) as bus:
        uid = await refused(bus)
        await release(bus, uid)
        assert "create has taken a request that would now be different" in (await fate(bus, uid))[1]
        assert (await release(bus, uid))["released"] == 0
        await release(bus, uid, choice="keep-answers")
        assert counts(bus) == [1, 2, 1]


@pytest.mark.slow
async def test_a_write_is_found_after_its_step_has_moved_and_a_changed_one_needs_a_choice() -> None:
    added = '{ enrich = "create", with = "new", into = "local.new" }'
    async with open_harness(config_text(CREATE, CONFIRM)) as bus:
        uid = await refused(bus)
        for changed in (
            CREATE.replace("{now}", "x").replace("local.order", "local.o"),
            CREATE.replace("create", "cancel"),
        ):
            await bus.apply_config(config_text('{ set = { "local.a" = "1" } }', changed, CONFIRM))
            assert (await release(bus, uid))["released"] == 0
        await bus.apply_config(config_text(FIND, added, CREATE, CONFIRM))
        await release(bus, uid)
        assert [item.body for item in bus.targets["create"].received[1:]] == [b'"new"']
        assert await is_finished(bus, uid)


@pytest.mark.slow
@pytest.mark.parametrize("text", [config_text(CREATE, CONFIRM), config_text(call("a"), a=f"{CREATE}, {CONFIRM}")])
async def test_a_start_from_the_beginning_names_the_writes_that_it_repeats(text: str) -> None:
    async with open_harness(text) as bus:
        uid = await refused(bus)
        response = await release(bus, uid, choice="from-start")
        first, second = ids(bus, "create")
        assert first != second
        assert response["repeated"] == [{"target": "create", "id": first, "is_sure": True}]


@pytest.mark.slow
async def test_a_saga_repeats_what_it_has_undone_and_asks_when_the_undo_has_failed() -> None:
    async with open_harness(config_text(SAGA.replace("UNDO", ', undo = "cancel"'))) as bus:
        bus.targets["confirm"].answer("422")
        bus.targets["cancel"].answer(reply(), "422")
        uid = await refused(bus)
        await release(bus, uid)
        assert counts(bus, "create", "cancel") == [2, 2]
        assert "undo failed" in (await release(bus, uid))["undecided"][0]["reason"]
        await release(bus, uid, choice="keep-answers")
        assert counts(bus) == [2, 3, 1]


@pytest.mark.slow
async def test_a_called_route_sends_only_the_delivery_again_whose_refusal_was_its_reply() -> None:
    called = f'[route.a]\nfrom = {{ route = true, reply = "from:confirm" }}\ndo = [{{ read = "json" }}, {CREATE}]\n'
    async with open_harness(config_text(call("a")) + called + 'to = ["confirm", "cancel"]') as bus:
        uid = await refused(bus)
        await release(bus, uid)
        assert counts(bus, "create", "cancel", "out") == [1, 1, 1]
        assert len(set(ids(bus, "confirm"))) == 2
        assert await is_finished(bus, uid)


@pytest.mark.slow
async def test_a_caller_gets_the_reply_that_its_called_route_has_given_late() -> None:
    called = '[route.a]\nfrom = { route = true, reply = "from:confirm" }\nto = ["confirm"]'
    async with open_harness(config_text(call("a")) + called) as bus:
        uid = await refused(bus)
        await release(bus, None, "dead")
        await release(bus, uid)
        assert counts(bus, "confirm", "out") == [2, 1]
        assert await is_finished(bus, uid)


@pytest.mark.slow
async def test_a_release_and_its_choice_survive_a_restart(tmp_path: Path) -> None:
    registry = load_plugins()
    config = load(write_config(tmp_path, config_text(CREATE, CONFIRM), {}), registry)
    async with open_config_harness(config, registry, tmp_path / "data") as bus:
        uid = await refused(bus)
        await correct(bus, uid, ref="A-2")
        request: Any = {"kind": "quarantine", "ids": [uid], "choice": "keep-answers"}
        await release_held(create_control_bus(bus.bus), request)
    async with open_config_harness(config, registry, tmp_path / "data", doubles=bus.targets) as bus:
        await bus.advance(60)
        assert counts(bus, "create") == [1]
        assert await is_finished(bus, uid)


@pytest.mark.slow
async def test_details_and_a_dry_run_show_what_is_done_and_what_a_release_sends() -> None:
    async with open_harness(config_text(FIND, call("a"), a=f"{CREATE}, {CONFIRM}")) as bus:
        uid, control = await refused(bus), create_control_bus(bus.bus)
        (shown,) = (await show_held(control, {"kind": "quarantine", "ids": [uid]}))["letters"]
        assert shown["release"] == {
            "writes": [{"target": "create", "id": ids(bus, "create")[0], "is_sure": True}],
            "sends": ["find again, which only reads", "confirm"],
            "changed": [],
        }
        (letter,) = await held_items.found(bus.bus.store, "quarantine", Selection(ids=(uid,)))
        planning, items = Planning(bus.bus.config, bus.bus.registry), [Selected(letter.row, is_message=True)]
        (trial,) = await try_items(control, planning, items)
        assert (trial.verdict, trial.details[-1]) == ("passes", "a release sends: confirm")
        await correct(bus, uid, ref="A-2")
        (trial,) = await try_items(control, planning, items)
        assert trial.verdict == "undecided"
        assert "A-2" in trial.details[1]
        assert "--keep-answers" in trial.details[-2]


async def test_the_log_of_a_refused_request_points_to_the_quarantine(caplog: pytest.LogCaptureFixture) -> None:
    async with open_harness(config_text(CONFIRM)) as bus:
        await refused(bus)
        (line,) = (text for text in caplog.messages if text.startswith(ids(bus, "confirm")[0]))
        assert "esb held list" in line
        assert "is dead" not in line


async def changed_writes(bus: Harness, uid: str, **more: Any) -> Any:
    (shown,) = (await show_held(create_control_bus(bus.bus), {"kind": "quarantine", "ids": [uid], **more}))["letters"]
    return shown["release"]["changed"]


CUSTOMER = '{ ask = "create", with = { name = "body.ref" }, into = "local.customer" }'
SALE = '{ ask = "create", with = { for = "local.customer.id" }, into = "local.sale" }'


@pytest.mark.slow
@pytest.mark.parametrize(
    "text", [config_text(CUSTOMER, SALE, CONFIRM), config_text(call("a"), a=f"{CUSTOMER}, {SALE}, {CONFIRM}")]
)
async def test_a_choice_covers_only_the_writes_that_it_names(text: str) -> None:
    async with open_harness(text) as bus:
        uid = await refused(bus)
        await correct(bus, uid, ref="A-2")
        (first,) = await changed_writes(bus, uid)
        await release(bus, uid, choice="send-changed", writes=[first["id"]])
        assert counts(bus) == [3, 1, 0], "the sale differs only with the id of the new customer"
        (second,) = await changed_writes(bus, uid)
        assert second["differences"] == ["for: 9, was 7"]
        assert (await release(bus, uid, choice="send-changed", writes=[first["id"]]))["released"] == 0
        await release(bus, uid, choice="keep-answers", writes=[second["id"]])
        assert counts(bus) == [3, 2, 1]
        assert await is_finished(bus, uid)


@pytest.mark.slow
async def test_all_writes_that_a_correction_changes_are_named_with_their_differences() -> None:
    sale = SALE.replace("local.customer.id", "body.note")
    async with open_harness(config_text(call("a"), sale, CONFIRM, a=CUSTOMER)) as bus:
        uid = await refused(bus)
        await correct(bus, uid, note="second")
        assert [(item["target"], item["differences"]) for item in await changed_writes(bus, uid)] == [
            ("route:a", ['note: "second", was "first"']),
            ("create", ['for: "second", was "first"']),
        ]
        assert "second" not in str(await changed_writes(bus, uid, withhold="1"))
        (undecided,) = (await release(bus, uid))["undecided"]
        assert all(f"{name} has taken" in undecided["reason"] for name in ("route:a", "create"))
        response = await release(bus, uid, choice="send-changed")
        assert [item["target"] for item in response["repeated"]] == ["route:a", "create"]


@pytest.mark.slow
async def test_the_difference_of_a_write_hides_a_secret_value_that_was_renamed() -> None:
    async with open_harness(config_text(CUSTOMER.replace("body.ref", "body.password"), CONFIRM)) as bus:
        uid = await refused(bus, ORDER | {"password": "old-value-1"})
        await correct(bus, uid, password="new-value-2")
        (write,) = await changed_writes(bus, uid)
        assert write["differences"][0].startswith("name")
        assert "-value-" not in str(write)


@pytest.mark.slow
async def test_a_start_from_the_beginning_waits_until_its_writes_are_named() -> None:
    async with open_harness(config_text(call("a"), a=f"{CREATE}, {CONFIRM}")) as bus:
        uid = await refused(bus)
        assert (await release(bus, uid, choice="from-start", writes=[]))["released"] == 0
        await release(bus, uid, choice="from-start", writes=ids(bus, "create"))
        assert counts(bus) == [2, 2, 1]


def bodies(bus: Harness, target: str) -> list[str]:
    return [json.loads(item.body) for item in bus.targets[target].received]


@pytest.mark.slow
async def test_a_correction_that_is_taken_back_continues_the_same_called_message() -> None:
    async with open_harness(config_text(call("a"), a=f"{CREATE}, {CONFIRM}")) as bus:
        bus.targets["confirm"].answer("422", "422")
        uid = await refused(bus)
        for note in ("second", "third", "first"):
            await correct(bus, uid, note=note)
            await release(bus, uid)
        assert (counts(bus, "create"), bodies(bus, "confirm")) == ([1], ["first", "second", "third", "first"])
        assert await is_finished(bus, uid)
        assert await bus.bus.store.read(lambda db: db.execute(UNNAMED_BODIES).fetchall()) == []


@pytest.mark.slow
async def test_a_refused_request_needs_a_choice_after_its_correction_has_succeeded() -> None:
    async with open_harness(config_text(CREATE, CONFIRM)) as bus:
        bus.targets["create"].answer("422")
        uid = await refused(bus)
        await correct(bus, uid, ref="A-2")
        await release(bus, uid)
        await correct(bus, uid)
        assert (await release(bus, uid))["released"] == 0
        await release(bus, uid, choice="keep-answers")
        assert counts(bus) == [2, 2, 1]


@pytest.mark.slow
async def test_a_write_that_is_skipped_now_does_not_stand_for_another_step_at_its_target() -> None:
    steps = (
        '{ ask = "create", with = "customer", if = "local.found.id == 7" }',
        '{ ask = "create", with = "order" }',
        CONFIRM,
        '{ ask = "create", with = "payment" }',
    )
    async with open_harness(config_text(FIND, *steps)) as bus:
        uid = await refused(bus)
        await release(bus, uid)
        assert bodies(bus, "create") == ["customer", "order", "payment"]
        assert await is_finished(bus, uid)


@pytest.mark.slow
async def test_a_call_of_a_saga_does_not_get_the_answer_of_another_one_at_its_target() -> None:
    saga = """{ saga = [
      { name = "reserve", ask = "create", with = "{body.note}", undo = "cancel" },
      { name = "pay", ask = "create", with = "pay" },
      { ask = "confirm" },
    ] }"""
    async with open_harness(config_text(saga)) as bus:
        uid = await refused(bus)
        await correct(bus, uid, note="second")
        await release(bus, uid, choice="keep-answers")
        assert bodies(bus, "create") == ["first", "pay", "second"]
        assert await is_finished(bus, uid)


@pytest.mark.slow
async def test_a_called_route_asks_again_where_its_reply_was_not_found() -> None:
    called = f'[route.a]\nfrom = {{ route = true, reply = "from:confirm" }}\ndo = [{{ read = "json" }}, {CREATE}]\n'
    async with open_harness(config_text(call("a")) + called + 'to = ["confirm", "cancel"]') as bus:
        bus.targets["confirm"].answer(Reply(status=404), Reply(status=404), reply())
        uid = await refused(bus)
        await release(bus, uid)
        await release(bus, uid)
        assert counts(bus, "create", "cancel", "out") == [1, 1, 1]
        assert len(set(ids(bus, "confirm"))) == 3
        assert await is_finished(bus, uid)


@pytest.mark.slow
async def test_an_added_statement_does_not_get_the_id_of_one_that_has_run() -> None:
    insert = 'sql = "sqlite:///orders.db"\nstatement = "INSERT INTO orders VALUES (:ref) RETURNING id"'
    added = '{ enrich = "create", with = "new", into = "local.new" }'
    before, after = (
        config_text(*steps, CREATE, CONFIRM).replace('http = "POST http://127.0.0.1:1/create"', insert)
        for steps in ((), (added,))
    )
    async with open_harness(before) as bus:
        uid = await refused(bus)
        await bus.apply_config(after)
        await release(bus, uid)
        assert len(set(ids(bus, "create"))) == len(ids(bus, "create")) == 2


@pytest.mark.slow
async def test_a_failed_undo_in_a_called_route_stays_a_dead_letter_also_with_the_error_of_its_call() -> None:
    async with open_harness(config_text(call("a"), a=SAGA.replace("UNDO", ', undo = "cancel"'))) as bus:
        bus.targets["cancel"].answer("422", reply())
        uid = await refused(bus)
        assert (await release(bus, None, "dead"))["released"] == 1
        await release(bus, uid)
        assert counts(bus, "create", "cancel", "out") == [2, 2, 1]
        assert await is_finished(bus, uid)


@pytest.mark.slow
@pytest.mark.parametrize("mark", ["", ", only_reads = true"])
async def test_a_release_that_fails_again_by_a_kept_answer_says_so(mark: str) -> None:
    search = FIND.replace('"find"', f'"create"{mark}')
    async with open_harness(config_text(search, '{ set = { "body.id" = "local.found.id[0]" } }')) as bus:
        bus.targets["create"].answer(reply([]), reply([7]))
        uid = (await bus.send("r", json.dumps(ORDER))).id
        await bus.settled()
        response = await release(bus, uid, "held")
        assert response["released"] == bool(mark)
        if not mark:
            [again] = response["held_again"]
            assert again["id"] == uid
            assert all(word in again["reason"] for word in ("old answer of create", "only_reads", "--from-start"))
            assert (await release(bus, uid, choice="from-start"))["released"] == 1
        assert await is_finished(bus, uid)


@pytest.mark.slow
async def test_a_release_names_the_call_of_a_saga_that_it_does_not_repeat() -> None:
    async with open_harness(config_text(SAGA.replace("UNDO", ""))) as bus:
        response = await release(bus, await refused(bus))
        assert [item["id"] for item in response["kept"]] == ids(bus, "create")
        assert (response["released"], response.get("held_again")) == (1, None)
