"""A member that asks for the changes of tables gets the same result at any moment, and in any order of the answers."""

import asyncio
from contextlib import AsyncExitStack

import pytest
from support.table_bus import open_table_bus

from esb.admin.api.members import Members
from esb.admin.api.merge_responses import Replies
from esb.admin.api.merge_rules import MemberResponse
from esb.admin.changes.applying import roll_back
from esb.admin.control_bus import create_control_bus
from esb.engine.store.journal_chain import OperatorAction
from esb.features.tables import changes
from esb.features.tables.exchange import answer_exchange, exchange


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
    await roll_back(members["a"].bus, "", OperatorAction(what="rollback", actor="ada", why=""))
    await adopt(members["c"], *[await ask(members[name]) for name in answering])
    assert members["c"].plant() == plant
    assert len((await members["c"].get("/history", table="plants.csv"))["history"]) == 1
