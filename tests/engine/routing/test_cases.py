"""Cases of a route that match nothing or set a message aside, beside targets that always get it."""

from pathlib import Path

import pytest
from support import held_items
from support.three_targets import state_of, with_three_targets

from esb.admin.store.dead_letter_queries import Selection
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.testing.harness import open_harness


@pytest.mark.slow
@pytest.mark.parametrize("always", ['["arch"]', '["arch", "y"]'])
async def test_a_message_that_no_case_wants_stays_parked_when_its_always_targets_have_it_r19(always: str) -> None:
    text = with_three_targets(
        f"[route.r]\nfrom = {{ memory = 'r' }}\ndo = [{{ read = 'json' }}]\nto = {always}\n"
        "[[route.r.cases]]\nname = 'n'\nwhen = 'body.z == 1'\nto = ['x']\n"
    )
    async with open_harness(text) as bus:
        sent = await bus.send("r", '{"z": 2}')
        await bus.settled()
        assert await state_of(bus, sent.id) == ("unmatched", "no case is true")
        assert len(bus.targets["arch"].taken) == 1
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_releasing_an_unmatched_message_plans_the_missing_deliveries_and_repeats_none_r13(tmp_path: Path) -> None:
    def written(case: str) -> str:
        return with_three_targets(
            "[route.b]\nfrom = { route = true }\nto = ['y']\n"
            "[route.r]\nfrom = { memory = 'r' }\ndo = [{ read = 'json' }]\nto = ['arch', 'route:b']\n"
            f"[[route.r.cases]]\nname = 'n'\nwhen = '{case}'\nto = ['x']\n"
        )

    async with open_harness(written("body.z == 1"), folder=tmp_path) as bus:
        sent = await bus.send("r", '{"z": 2}')
        await bus.settled()
        assert (await state_of(bus, sent.id))[0] == "unmatched"
        await bus.apply_config(written("body.z == 2"))
        await held_items.release(
            bus.bus.store, "parked", Selection(ids=(sent.id,)), OperatorAction(what="release", actor="t")
        )
        bus.bus.outbound.wake()
        assert bus.bus.staged.splitter is not None
        await bus.bus.staged.splitter.wait_planned(sent.id)
        await bus.settled()
        assert {name: len(double.taken) for name, double in bus.targets.items()} == {"arch": 1, "x": 1, "y": 1}
        assert (await state_of(bus, sent.id))[0] == "done"
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
@pytest.mark.parametrize(("outcome", "state"), [("dead", "dead"), ("park", "unmatched")])
async def test_a_message_that_a_case_sets_aside_stays_so_beside_other_deliveries_r19(outcome: str, state: str) -> None:
    text = with_three_targets(
        "[route.r]\nfrom = { memory = 'r' }\ndo = [{ read = 'json' }]\nto = ['arch']\nmatch = 'all'\n"
        "[[route.r.cases]]\nname = 'a'\nwhen = 'body.z == 2'\nto = ['x']\n"
        f"[[route.r.cases]]\nname = 'b'\nwhen = 'body.z == 2'\n{outcome} = 'look at it'\n"
    )
    async with open_harness(text) as bus:
        sent = await bus.send("r", '{"z": 2}')
        await bus.settled()
        assert await state_of(bus, sent.id) == (state, "look at it")
        assert [len(bus.targets[name].taken) for name in ("arch", "x")] == [1, 1]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_case_false_for_a_missing_field_is_named_with_match_all_too() -> None:
    text = with_three_targets(
        "[route.r]\nfrom = { memory = 'r' }\ndo = [{ read = 'json' }]\nmatch = 'all'\n"
        "[[route.r.cases]]\nname = 'one'\nwhen = 'true'\nto = ['x']\n"
        "[[route.r.cases]]\nname = 'two'\nwhen = 'body.missing == 1'\nto = ['y']\n"
    )
    async with open_harness(text) as bus:
        sent = await bus.send("r", "{}")
        await bus.settled()
        journey = await bus.bus.store.query(read_journey, sent.id)
        assert journey is not None
        assert "two" in str(journey)
