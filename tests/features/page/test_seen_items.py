"""A button acts on what its page showed, or says what has changed."""

from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest
from support.drawn_forms import open_person, visit
from support.page_bus import PageBus, open_page_bus
from support.rejected_orders import CONFIG, call, correct, list_held, reject

from esb.features.page.page_request import PageRequest

pytestmark = pytest.mark.slow

LEFT = "1 item was left alone: held or changed after you looked"


@pytest.fixture
async def bus(tmp_path: Path) -> AsyncIterator[PageBus]:
    async with open_page_bus(tmp_path, CONFIG) as opened:
        yield opened


@pytest.fixture
async def person(bus: PageBus) -> AsyncIterator[aiohttp.ClientSession]:
    async with open_person(bus.url, "ada") as session:
        yield session


async def test_discard_leaves_an_older_order_that_was_held_later(bus: PageBus, person: aiohttp.ClientSession) -> None:
    bus.harness.targets["erp"].answer("503")
    older = await bus.harness.send("orders", "older")
    await bus.harness.settled()
    bus.harness.targets["erp"].answer("422", "422")
    await bus.harness.send("orders", "shown")
    await bus.harness.settled()
    form = (await visit(person, "/ui/held")).form("/discard")
    await bus.harness.advance(600)
    assert len(await list_held(bus)) == 2

    assert f"1 item discarded. {LEFT}" in (await form.send(reason="a test")).text
    assert await list_held(bus) == [f"{older.id}.erp"]
    assert "left alone" not in (await (await visit(person, "/ui/held")).form("/discard").send(reason="too")).text
    assert await list_held(bus) == []


async def test_queue_and_try_again_send_no_body_that_their_preview_lacked(
    bus: PageBus, person: aiohttp.ClientSession
) -> None:
    name = await reject(bus)
    send = (await visit(person, "/ui/held/held/replay")).form("/replay")
    await call(bus, "/pause", scope="target", name="erp", reason="a test")
    queue = (await visit(person, "/ui/held/held/replay")).form("/release")
    await call(bus, "/resume", scope="target", name="erp")
    await correct(bus, name, b"unseen")
    for form in (send, queue):
        assert LEFT in (await form.send()).text
    assert await list_held(bus) == [name]


async def test_an_upload_does_not_overwrite_a_correction_that_its_page_lacked(
    bus: PageBus, person: aiohttp.ClientSession
) -> None:
    name = await reject(bus, b"\x00\x01")
    form = (await visit(person, f"/ui/held/dead/item/{name}")).form("/upload")
    await correct(bus, name, b"\x00theirs")
    refused = await form.send(file=b"\x00mine")
    assert (refused.status, "has changed this item" in refused.text) == (409, True)
    again = (await visit(person, f"/ui/held/dead/item/{name}")).form("/upload")
    assert "The body is saved" in (await again.send(file=b"\x00mine")).text


async def test_an_action_of_the_api_is_bound_only_if_it_names_what_it_saw(bus: PageBus) -> None:
    dead = await reject(bus)
    message = (await bus.harness.send("checked", "{")).id
    await bus.harness.settled()
    seen = (await call(bus, "/held/held"))["seen"]
    await correct(bus, message, b"{]")
    assert (await call(bus, "/waive", all=True, rule="x", reason="r", seen=seen))["later"] == 1

    bus.harness.targets["erp"].answer("422")
    await call(bus, "/held/dead/release", all=True, seen=seen)
    await bus.harness.settled()
    for path in ("/held/held/release", "/held/held/discard"):
        assert (await call(bus, path, all=True, reason="r", seen=seen))["later"] == 2
    assert (await call(bus, "/held/held/discard", all=True, reason="r", seen="another.1:99"))["later"] == 2
    await call(bus, "/held/held/discard", 400, all=True, reason="r", seen="")
    assert await list_held(bus) == [dead, message]
    assert await call(bus, "/held/held/discard", all=True, reason="r") == {"discarded": 2, "next": "esb account"}


async def test_a_running_replay_leaves_an_item_that_is_edited_before_its_step(bus: PageBus) -> None:
    await reject(bus, "first")
    second = await reject(bus, "second")
    seen = (await call(bus, "/held/held/preview"))["seen"]
    await call(bus, "/replays", name="slow", kind="held", all=True, seen=seen, rate="1/m", through="sent")
    await correct(bus, second, b"unseen")
    while (run := await call(bus, "/replays/slow"))["phase"] == "running":
        await bus.harness.advance(10)
    assert (LEFT in run["note"], await list_held(bus)) == (True, [second])


async def test_a_change_that_a_page_has_not_shown_is_not_rolled_back_or_applied(
    bus: PageBus, person: aiohttp.ClientSession, tmp_path: Path
) -> None:
    async def apply(owner: str) -> str:
        (tmp_path / "routes.toml").write_text(CONFIG.replace("Sales IT", owner))
        return str((await call(bus, "/apply", plan=(await call(bus, "/plan"))["hash"]))["before"])

    first = await apply("second")
    roll_back = (await visit(person, f"/ui/config/rollback/{first}")).form(first)
    (tmp_path / "routes.toml").write_text(CONFIG.replace("Sales IT", "planned"))
    stale_plan = (await visit(person, "/ui/config/plan")).form("/apply")
    second = await apply("third")

    refused = await stale_plan.send()
    assert ("Look at the new plan" in refused.text, "Run esb plan" in refused.text) == (True, False)
    await call(bus, "/waiting/update", 409, target="erp", configuration=second)
    await call(bus, "/held/held/release", 409, all=True, configuration=second)
    shown = await roll_back.send()
    assert ("Not rolled back" in shown.text, "third" in shown.text) == (True, True)
    assert f"{first[:12]} is running" in (await shown.form(first).send()).text


async def test_a_viewer_has_no_tab_for_the_plan(bus: PageBus, person: aiohttp.ClientSession) -> None:
    async with open_person(bus.url, "vera") as viewer:
        pages = [await visit(session, "/ui/config") for session in (viewer, person)]
    assert ['href="/ui/config/plan"' in page.html for page in pages] == [False, True]


@pytest.mark.quick
def test_a_form_without_the_field_that_binds_it_is_not_drawn() -> None:
    assert PageRequest.require_bound("/pause", {}) == {}
    with pytest.raises(TypeError, match="needs the hidden field seen"):
        PageRequest.require_bound("/held/{kind}/discard", {"ids": ["a"]})


async def test_try_again_says_that_a_colleague_has_discarded_some_of_its_items(
    bus: PageBus, person: aiohttp.ClientSession
) -> None:
    first = await reject(bus)
    await reject(bus, b"second")
    form = (await visit(person, "/ui/held/held/replay")).form("/replay")
    await call(bus, "/held/dead/discard", ids=[first], reason="a test")
    assert "This replay has 1 of the 2 items that you saw" in (await form.send()).text
