"""The step `tap`: the fate of a copy affects neither the message nor its sender."""

import asyncio
import json
from collections.abc import Mapping

import pytest
from support import held_items

from esb.admin.held.failed_deliveries import Planning
from esb.admin.held.stored_items import read_stored
from esb.admin.store.dead_letter_queries import Selection
from esb.admin.store.replay import Selected
from esb.dry_run.replan import open_replanner
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import list_deliveries, read_journey
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.engine_queries import message_state
from esb.errors import Invalid
from esb.plugin.targets import Reply
from esb.plugin.watchdog import Watchdog
from esb.testing.harness import Harness, open_harness

HEAD = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[target.lab]
http = "POST http://127.0.0.1:9/{body.id}"
"""


def config_text(*steps: str, more: str = "", lab: str = "") -> str:
    do = ", ".join(['{ read = "json" }', *steps])
    return f'{HEAD}{lab}[route.r]\nfrom = {{ memory = "in" }}\ndo = [{do}]\nto = ["erp"]\n{more}'


async def books(bus: Harness, name: str) -> Mapping[str, int]:
    account = await bus.bus.store.query(check_accounting_now)
    assert account.balanced
    return next(sums.entries for sums in account.sums if sums.name == name)


async def test_a_copy_that_fails_keeps_nothing_open_and_is_counted_by_itself_r19() -> None:
    async with open_harness(config_text('{ tap = "lab" }')) as bus:
        bus.targets["lab"].answer("422")
        sent = await bus.send("r", '{"id": 7}')
        await bus.settled()
        state = await bus.bus.store.read(message_state, sent.id)
        assert state is not None
        assert (state.state, len(bus.targets["erp"].taken)) == ("done", 1)
        counted = await books(bus, "r")
        assert {key: counted[key] for key in ("accepted", "made tap", "done", "dead")} == {
            "accepted": 1, "made tap": 1, "done": 1, "dead": 1,
        }  # fmt: skip


async def test_a_copy_shows_the_message_as_it_is_there_also_of_one_that_fails_later() -> None:
    late = """{ set = { "body.n" = '1' } }, { tap = "lab" }, { set = { "body.n" = 'body.none' } }"""
    async with open_harness(config_text(late)) as bus:
        sent = await bus.send("r", '{"id": 7}')
        await bus.settled()
        state = await bus.bus.store.read(message_state, sent.id)
        assert state is not None
        assert (state.state, [json.loads(body) for body in bus.targets["lab"].bodies]) == (
            "quarantined",
            [{"id": 7, "n": 1}],
        )


async def test_a_message_that_is_refused_leaves_no_copy() -> None:
    text = config_text('{ tap = "lab" }, { set = { "body.n" = \'body.none\' } }', more='bad = "reply 422"')
    async with open_harness(text) as bus:
        with pytest.raises(Invalid):
            await bus.send("r", '{"id": 7}')
        await bus.settled()
        assert bus.targets["lab"].received == []


async def test_a_copy_that_cannot_be_made_is_noted_and_the_message_goes_on() -> None:
    async with open_harness(config_text('{ tap = "lab" }')) as bus:
        sent = await bus.send("r", '{"no": "id"}')
        await bus.settled()
        assert (len(bus.targets["erp"].taken), bus.targets["lab"].received) == (1, [])
        journey = await bus.bus.store.query(read_journey, sent.id)
        assert journey is not None
        assert b"no copy for lab" in journey.trace


@pytest.mark.parametrize(
    ("read", "body", "field"), [("json", '{"no": "7"}', "body.no"), ("xml", "<o><no>7</no></o>", "body.o.no")]
)
async def test_a_failed_copy_is_released_only_to_its_own_target(read: str, body: str, field: str) -> None:
    text = config_text("""{ set = { "local.n" = '1' } }, { tap = "lab" }""").replace('"json"', f'"{read}"')
    async with open_harness(text) as bus:
        await bus.send("r", body)
        for corrected, copies in ((text, []), (text.replace("{body.id}", f"{{{field}}}/{{local.n}}"), [body.encode()])):
            await bus.settled()
            assert (await books(bus, "r"))["dead"] == 1
            await bus.apply_config(corrected)
            await held_items.release(bus.bus.store, "dead", Selection(), OperatorAction(what="release"))
            bus.bus.outbound.wake()
            await bus.settled()
            assert (len(bus.targets["erp"].taken), bus.targets["lab"].bodies) == (1, copies)


async def test_a_full_backlog_drops_copies_and_refuses_nobody_r9() -> None:
    async with open_harness(
        config_text('{ tap = "lab" }', lab="backlog = { rows = 2 }\npaused = 'for the test'\n")
    ) as bus:
        for number in range(4):
            await bus.send("r", f'{{"id": {number}}}')
            await bus.settled()
        assert len(bus.targets["erp"].taken) == 4
        counted = await books(bus, "lab")
        assert (counted["planned"], counted["dropped"]) == (4, 2)


async def test_a_masked_copy_has_no_secret_in_body_or_header() -> None:
    async with open_harness(config_text('{ tap = "lab", mask = true }')) as bus:
        await bus.send("r", '{"id": 7, "card": "4111", "a": [{"password": "x"}]}', headers={"x-token": "abc"})
        await bus.settled()
        (copy,) = bus.targets["lab"].taken
        assert json.loads(copy.body) == {"id": 7, "card": "***", "a": [{"password": "***"}]}
        assert copy.headers["x-token"] == "***"
        assert b"4111" in bus.targets["erp"].bodies[0]


@pytest.mark.slow
async def test_the_id_of_a_message_decides_whether_it_is_sampled_r20() -> None:
    text = config_text('{ tap = "lab", sample = "50%" }', more='once = "{body.id}"')
    seen = []
    for _ in range(2):
        async with open_harness(text) as bus:
            for number in range(20):
                await bus.send("r", f'{{"id": {number}}}')
            await bus.settled()
            assert len(bus.targets["erp"].taken) == 20
            seen.append(sorted(bus.targets["lab"].bodies))
    assert seen[0] == seen[1]
    assert 0 < len(seen[0]) < 20


async def test_a_sample_lets_a_share_go_on_r20() -> None:
    async with open_harness(config_text('{ sample = "50%" }', more='once = "{body.id}"')) as bus:
        for number in range(20):
            await bus.send("r", f'{{"id": {number}}}')
        await bus.settled()
        went = len(bus.targets["erp"].taken)
        assert 0 < went < 20
        assert (await books(bus, "r"))["dropped"] == 20 - went


async def test_a_copy_is_made_again_only_for_its_own_target() -> None:
    async with open_harness(config_text('{ tap = "lab" }')) as bus:
        bus.targets["lab"].answer("422")
        await bus.send("r", '{"id": 7}')
        await bus.settled()
        (dead,) = await bus.bus.store.query(list_deliveries, state="dead")
        watchdog = Watchdog(2.0)
        with watchdog.watching():
            async with open_replanner(bus.bus.config, bus.bus.registry, bus.clock, watchdog) as rerun:
                stored = await bus.bus.store.query(read_stored, [Selected(dead.row)])
                (trial,) = await asyncio.to_thread(
                    Planning(rerun.config, bus.bus.registry).try_all, stored, rerun, rerun.config
                )
        assert (trial.target, trial.verdict, len(trial.outputs)) == ("lab", "same", 1)


async def test_a_message_that_waited_for_an_answer_leaves_a_copy_before_and_one_behind_it() -> None:
    enrich = '{ enrich = "stock", with = "{body.id}", into = "body.left" }'
    stock = '[target.stock]\nhttp = "GET http://127.0.0.1:9/{body}"\n'
    async with open_harness(config_text(f'{{ tap = "lab" }}, {enrich}, {{ tap = "lab" }}', lab=stock)) as bus:
        bus.targets["stock"].answer(Reply(status=200, body=b"3"))
        await bus.send("r", '{"id": 7}')
        await bus.settled()
        assert [json.loads(body) for body in bus.targets["lab"].bodies] == [{"id": 7}, {"id": 7, "left": 3}]
        assert len(bus.targets["erp"].taken) == 1
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_message_that_is_released_leaves_no_second_copy() -> None:
    async with open_harness(config_text('{ tap = "lab" }, { set = { "body.n" = \'body.none\' } }')) as bus:
        sent = await bus.send("r", '{"id": 7}')
        await bus.settled()
        await held_items.release(bus.bus.store, "quarantine", Selection(ids=(sent.id,)), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert len(bus.targets["lab"].received) == 1
        assert (await bus.bus.store.query(check_accounting_now)).balanced
