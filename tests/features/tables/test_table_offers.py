"""A member that asks for the changes of tables gets the same result at any moment, and in any order of the answers."""

import asyncio
import random
import shutil
from contextlib import AsyncExitStack

import pytest
from support.table_bus import CONFIG, open_table_bus

from esb.admin.api.members import Members
from esb.admin.api.merge_responses import Replies
from esb.admin.api.merge_rules import MemberResponse
from esb.admin.changes.applying import PlanOutdated, reload, roll_back
from esb.admin.control_bus import create_control_bus
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import StoreError
from esb.features.tables import changes
from esb.features.tables.exchange import answer_exchange, exchange
from esb.testing.harness import write_config

pytestmark = pytest.mark.slow

ROLLBACK = OperatorAction(what="rollback", actor="ada")


@pytest.fixture
async def start(tmp_path):
    async def start(name):
        (tmp_path / name).mkdir()
        return await stack.enter_async_context(open_table_bus(tmp_path / name))

    async with AsyncExitStack() as stack:
        yield start


async def ask(member):
    return await answer_exchange(create_control_bus(member.bus), {"newest": {}, "offers": []})


async def adopt(member, *answers):
    async def answer(*_):
        return Replies([MemberResponse(f"node {at}", 200, item) for at, item in enumerate(answers)])

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Members, "ask", answer)
        await exchange(create_control_bus(member.bus))


def connect(patch, *members):
    async def answer(asking, _endpoint, request):
        others = [create_control_bus(it.bus) for it in members if it.bus is not asking._control.bus]
        return Replies([MemberResponse("node", 200, await answer_exchange(other, request)) for other in others])

    patch.setattr(Members, "ask", answer)


def between_record_and_swap(patch, action):
    commit = changes._commit

    async def commit_and_act(*arguments):
        await commit(*arguments)
        await action()

    patch.setattr(changes, "_commit", commit_and_act)


async def test_a_member_that_asks_in_the_middle_of_a_change_runs_it(start, monkeypatch):
    one, two, asked = await start("a"), await start("b"), []

    async def ask_now():
        asked.append(asyncio.create_task(ask(one)))
        await asyncio.wait(asked, timeout=0.2)

    with monkeypatch.context() as patch:
        between_record_and_swap(patch, ask_now)
        await one.change(code="B", plant="Ulm")
    await adopt(two, await asked[0])
    await adopt(two, await ask(one))
    assert (two.plant(), two.bus.config.hash) == ("Ulm", one.bus.config.hash)


async def test_a_change_that_a_stop_has_cut_short_reaches_the_others_after_the_start(start, tmp_path, monkeypatch):
    two = await start("b")
    (tmp_path / "a").mkdir()
    async with open_table_bus(tmp_path / "a") as one:
        with monkeypatch.context() as patch:
            between_record_and_swap(patch, one.bus.drain)
            await one.act("/apply", await one.draft(code="B", plant="Ulm"), status=503)
        await adopt(two, await ask(one))
    async with open_table_bus(tmp_path / "a") as one:
        await adopt(two, await ask(one))
        assert one.plant() == two.plant() == "Ulm"


@pytest.mark.parametrize(("answering", "plant"), [("ab", "Ulm"), ("ba", "Ulm"), ("a", "Bonn")])
async def test_a_change_is_only_history_when_no_member_runs_it(start, answering, plant):
    members = {name: await start(name) for name in "abc"}
    await members["a"].change(code="B", plant="Ulm")
    await adopt(members["b"], await ask(members["a"]))
    await roll_back(members["a"].bus, "", ROLLBACK)
    await adopt(members["c"], *[await ask(members[name]) for name in answering])
    assert members["c"].plant() == plant
    assert len((await members["c"].get("/history", table="plants.csv"))["history"]) == 1


async def test_a_member_that_starts_with_the_new_rows_releases_the_messages_that_lacked_them(start, tmp_path):
    one = await start("a")
    (tmp_path / "b").mkdir()
    async with open_table_bus(tmp_path / "b") as two:
        for number, plant in enumerate(("Ulm", "Hof")):
            await two.order(number, code=plant[0])
            await one.change(code=plant[0], plant=plant, size="3")
    shutil.copy(tmp_path / "a/lookups/plants.csv", tmp_path / "b/lookups")
    async with open_table_bus(tmp_path / "b") as two:
        await adopt(two, await ask(one))
        await two.harness.settled()
        assert sorted(two.sent()) == ["Hof", "Ulm"]


async def test_a_change_that_fails_just_before_it_runs_is_completed(start, monkeypatch):
    one, two = await start("a"), await start("b")
    await one.order(1, code="U")

    async def fail():
        raise StoreError("the disk is gone")

    with monkeypatch.context() as patch:
        between_record_and_swap(patch, fail)
        await one.act("/apply", await one.draft(code="U", plant="Ulm", size="3"), status=409)
    connect(monkeypatch, one, two)
    for member in (two, one, two):
        await member.check()
    await one.harness.settled()
    assert (one.sent(), two.plant("U")) == (["Ulm"], "Ulm")


async def test_a_rollback_does_not_take_back_a_change_that_came_after_it(start, monkeypatch):
    one, rollbacks = await start("a"), []
    await one.change(code="K", plant="Kiel")

    async def begin_rollback():
        rollbacks.append(asyncio.create_task(roll_back(one.bus, "", ROLLBACK)))
        await asyncio.wait(rollbacks, timeout=0.2)

    between_record_and_swap(monkeypatch, begin_rollback)
    await one.change(code="B", plant="Ulm")
    with pytest.raises(PlanOutdated):
        await rollbacks[0]
    assert one.plant() == "Ulm"


async def test_a_missed_change_comes_with_the_next_one(start, monkeypatch):
    one, two = await start("a"), await start("b")
    await one.change(code="B", plant="Ulm")
    await adopt(two, await ask(one))
    await one.change(code="B", plant="Hof")
    connect(monkeypatch, one, two)
    await one.change(code="B", plant="Kiel")
    assert (two.plant(), len((await two.get("/history", table="plants.csv"))["history"])) == ("Kiel", 3)
    assert "table.plants.csv" not in two.bus.services.healths


async def test_of_two_changes_at_once_one_wins_everywhere_and_the_other_editor_is_told(start, monkeypatch):
    """The clocks stand still, so both changes follow the first one as closely as they can."""
    members, both = {"Ulm": await start("a"), "Hof": await start("b")}, asyncio.Barrier(2)
    connect(monkeypatch, *members.values())
    await members["Ulm"].change(code="K", plant="Kiel")
    monkeypatch.setattr("esb.features.tables.applying.uniform", random.Random(1).uniform)

    async def exchange_together(control, offers=()):
        replies = await exchange(control, offers)
        await both.wait()
        return replies

    monkeypatch.setattr("esb.features.tables.applying.exchange", exchange_together)
    outcomes = await asyncio.gather(*(member.change(code="B", plant=plant) for plant, member in members.items()))
    (winner,) = {member.plant() for member in members.values()}
    assert ["has replaced" in str(it["warnings"]) for it in outcomes] == [plant != winner for plant in members]


async def test_a_member_that_gets_a_table_later_gets_its_changes_too(start, tmp_path):
    one, two = await start("a"), await start("b")
    more = '[lookup.more]\ncsv = "more.csv"\nkey = "code"\nvalue = "plant"\neditors = ["edda"]\n'
    for name in "ab":
        write_config(tmp_path / name, CONFIG + more, {"lookups/more.csv": "code,plant\nB,Bonn\n"})
    await reload(one.bus)
    await one.change("more.csv", code="B", plant="Ulm")
    await adopt(two, await ask(one))
    await reload(two.bus)
    await adopt(two, await ask(one))
    assert two.bus.config.lookups["more"].find("B") == "Ulm"


async def test_a_late_change_releases_no_message_that_had_its_row(start, tmp_path):
    one, two = await start("a"), await start("b")
    await one.change(code="U", plant="Ulm", size="3")
    shutil.copy(tmp_path / "a/lookups/plants.csv", tmp_path / "b/lookups")
    await reload(two.bus)
    await two.order(1, code="U", total=-5)
    (tmp_path / "b/lookups/terms.csv").write_text("total,days\n>= -10,10\n")
    await reload(two.bus)
    await adopt(two, await ask(one))
    await two.harness.settled()
    assert two.sent() == []
