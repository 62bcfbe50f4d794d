"""A corrected delivery gets a new id, because its target may repeat the refusal that it has stored for the old one."""

import json
import re
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest
from support import held_items
from support.changed_replays import replay
from support.page_bus import open_page_bus
from support.released_orders import ACT, ids, release, reply
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import show_held
from esb.cli.repair.release import format_warnings
from esb.features.replay.handlers import preview_replay
from esb.message.ids import NumberedUids
from esb.testing.harness import Harness, open_harness

CONFIG = """esb = 2
defaults.owner = "tests@example.org"
retry.short = { transient = { attempts = 1 }, unknown = { as = "park" } }
[target.bank]
http = "POST http://127.0.0.1:1/{body.account}"
id_header = "Idempotency-Key"
retry = "short"
[map.payment]
account = "body.account"
currency = "'DEM'"
[route.pay]
from = { http = "POST /pay" }
do = [{ read = "json" }, { map = "payment" }, { write = "json" }]
to = ["bank"]
"""
BATCHED = CONFIG.replace("/{body.account}", "/").replace(
    'retry = "short"', 'batch = { count = 5, wait = "1s", as = "json-array" }'
)
SENT = b'{"account":"A","currency":"DEM"}'
CORRECTED = SENT.replace(b"DEM", b"EUR")


@asynccontextmanager
async def failed_payment(*answers: str, text: str = CONFIG, body: bytes = SENT) -> AsyncIterator[tuple[Harness, str]]:
    """Yields a bus whose bank gives these answers, and the id of a delivery that is held after the first answer."""
    async with open_harness(text) as bus:
        bus.targets["bank"].answer(*answers)
        accepted = await bus.send("pay", body)
        await bus.advance(60)
        yield bus, f"{accepted.id}.bank"


async def send_edited(bus: Harness, name: str, *bodies: bytes, choice: str | None = None) -> list[str]:
    """Edits a delivery with each of these bodies, releases it, and returns the warnings."""
    for body in bodies:
        await held_items.edit(bus.bus.store, name, body, ACT)
    response = await release(bus, name, "held", choice=choice)
    return list(response["warnings"])


async def test_each_correction_of_refused_content_has_one_new_id() -> None:
    async with failed_payment("402", "402", "402", "402", "503") as (bus, name):
        await send_edited(bus, name)
        await send_edited(bus, name, b"{}", CORRECTED)
        await send_edited(bus, name)
        assert await send_edited(bus, name, b"{}") == []
        await send_edited(bus, name)
        assert ids(bus, "bank")[:6] == [name, name, f"{name}.c1", f"{name}.c1", f"{name}.c2", f"{name}.c2"]
        await held_items.resend(bus.bus.store, name, ACT)
        await bus.advance(60)
        assert ids(bus, "bank")[-1] == f"{name}.r1"


@pytest.mark.parametrize("size", [1, 400_000], ids=["small", "in a file"])
async def test_an_edit_that_is_taken_back_keeps_the_id(size: int) -> None:
    body = SENT.replace(b"DEM", b"D" * size)
    text = CONFIG.replace("'DEM'", "body.currency")
    async with failed_payment("402", "402", text=text, body=body) as (bus, name):
        await send_edited(bus, name, CORRECTED, body)
        await send_edited(bus, name, body.replace(b"D", b"E"))
        assert ids(bus, "bank") == [name, name, f"{name}.c1"]


@pytest.mark.parametrize("answer", ["timeout", "500"])
async def test_a_correction_keeps_the_id_of_an_unknown_outcome_until_a_person_decides(answer: str) -> None:
    async with failed_payment(answer, answer, answer) as (bus, name):
        assert await send_edited(bus, name, choice="send-changed") == []
        [warning] = await send_edited(bus, name, CORRECTED)
        assert warning.startswith(name)
        assert "--send-changed" not in warning  # the page shows it too
        assert format_warnings([warning])[0].endswith("release it with --send-changed")
        assert await send_edited(bus, name, choice="send-changed") == []
        assert ids(bus, "bank") == [name, name, name, f"{name}.c1"]


@pytest.mark.parametrize(("answer", "suffix"), [("timeout", ""), ("502", ""), ("down", ".c1"), ("503", ".c1")])
@pytest.mark.soak(ci_step=4)
async def test_a_refusal_does_not_clear_up_an_earlier_unknown_outcome(answer: str, suffix: str) -> None:
    async with failed_payment(answer, "409", "409") as (bus, name):
        await send_edited(bus, name)
        await send_edited(bus, name, CORRECTED)
        assert ids(bus, "bank")[-1] == name + suffix


async def test_a_target_that_refuses_a_known_id_with_other_content_does_not_get_a_new_one() -> None:
    async with failed_payment("500", "422", "422") as (bus, name):
        await send_edited(bus, name, CORRECTED)
        await send_edited(bus, name)
        assert ids(bus, "bank") == [name] * 3


@pytest.mark.parametrize(("answer", "is_halved"), [("500", False), ("down", True)])
async def test_a_corrected_batch_is_not_halved_if_the_target_may_have_it(answer: str, is_halved: bool) -> None:
    async with open_harness(BATCHED.replace("batch =", 'retry = "short"\nbatch =')) as bus:
        bus.targets["bank"].answer(answer, "422")
        first = await bus.send("pay", SENT)
        await bus.send("pay", SENT)
        await bus.advance(60)
        await held_items.edit(bus.bus.store, f"{first.id}.bank", CORRECTED, ACT)
        await release(bus, None, "held")
        assert len(set(ids(bus, "bank"))) == (3 if is_halved else 1)


@pytest.mark.parametrize(("answer", "currency", "count"), [("500", "EUR", 1), ("500", "DEM", 0), ("402", "EUR", 0)])
async def test_a_replay_warns_of_a_correction_that_keeps_its_id(answer: str, currency: str, count: int) -> None:
    async with failed_payment(answer) as (bus, name):
        await bus.apply_config(CONFIG.replace("DEM", currency))
        preview = await preview_replay(create_control_bus(bus.bus), {"kind": "dead", "all": True})
        lines = format_warnings(preview["repeats"])
        assert [name in line and "--send-changed" in line for line in lines] == [True] * count


async def test_the_page_can_send_a_correction_with_a_new_id_after_a_stored_error(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as page:
        bus = page.harness
        bus.targets["bank"].answer("500", "500")
        name = f"{(await bus.send('pay', SENT)).id}.bank"
        await bus.advance(60)
        assert "send-changed" not in await page.text(f"/ui/held/dead/item/{name}")
        await send_edited(bus, name, CORRECTED)
        html = await page.text(f"/ui/held/dead/item/{name}")
        assert 'name="choice" value="send-changed"' in html
        shown = await show_held(create_control_bus(bus.bus), {"kind": "held", "ids": [name]})
        assert f"esb held release {name} --send-changed" in shown["next"]
        form = {"ids": name, "choice": "send-changed", "reason": "the bank has no payment"}
        form |= dict(re.findall(r'name="(csrf\w*)" value="([^"]*)"', html))
        await page.client.post("/ui/held/dead/send-anyway", data=form)
        await bus.advance(60)
        assert ids(bus, "bank") == [name, name, f"{name}.c1"]


@pytest.mark.parametrize(
    ("text", "suffix"),
    [
        pytest.param(CONFIG.replace("DEM", "EUR"), ".c1", id="body"),
        pytest.param(CONFIG.replace("{body.account}", "{body.account + '1'}"), ".c1", id="placeholder"),
        pytest.param(CONFIG, "", id="nothing"),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_a_replay_has_a_new_id_if_it_changes_the_request(text: str, suffix: str) -> None:
    async with failed_payment("402") as (bus, name):
        await bus.apply_config(text)
        await replay(bus, kind="dead")
        assert ids(bus, "bank") == [name, name + suffix]


async def test_a_held_correction_is_found_by_the_id_that_its_target_has_got() -> None:
    async with failed_payment("402", "402") as (bus, name):
        await send_edited(bus, name, CORRECTED)
        shown = await show_held(create_control_bus(bus.bus), {"kind": "dead", "ids": [ids(bus, "bank")[-1]]})
        assert [letter["id"] for letter in shown["letters"]] == [name]


async def test_a_batch_has_a_new_id_if_a_member_is_corrected() -> None:
    async with failed_payment("402", "402", text=BATCHED) as (bus, name):
        await send_edited(bus, name)
        await send_edited(bus, name, CORRECTED)
        first, unchanged, corrected = ids(bus, "bank")
        assert first == unchanged != corrected


@pytest.mark.parametrize("step", ["", '{ enrich = "bank", with = "{body}", into = "local.paid" }'])
async def test_a_corrected_message_reaches_the_target_of_a_step_or_a_called_route_with_a_new_id(step: str) -> None:
    call = '{ enrich = "route:inner", with = "{body}", into = "local.paid" }'
    inner = '[route.inner]\nfrom = { route = true, reply = "from:bank" }\ndo = [{ read = "json" }]\nto = ["bank"]\n'
    text = CONFIG.replace("{ write", f"{step or call}, {{ write").replace('to = ["bank"]', 'to = ["out"]')
    text += '[target.out]\nhttp = "POST http://127.0.0.1:1/out"\n' + ("" if step else inner)
    async with failed_payment("402", text=text) as (bus, name):
        bus.targets["bank"].answer(reply())
        await send_edited(bus, name[:36], json.dumps({"account": "B"}).encode())
        refused, corrected = ids(bus, "bank")
        assert refused != corrected
        assert len(ids(bus, "out")) == 1


async def test_a_corrected_row_of_a_part_has_a_new_id(tmp_path: Path) -> None:
    text = """esb = 2
defaults.owner = "tests@example.org"
target.db = { sql = "sqlite:stock.db", table = "stock", id_column = "id" }
[route.r]
from = { http = "POST /r" }
do = [{ read = "csv", types = { n = "int" } }, { split = "rows", size = 2 }, { write = "json" }]
to = ["db"]
"""
    with closing(sqlite3.connect(tmp_path / "stock.db")) as db:
        db.execute("CREATE TABLE stock (id TEXT PRIMARY KEY, n INTEGER CHECK (n > 0))")
        async with open_harness(text, folder=tmp_path, real=["db"]) as bus:
            accepted = await bus.send("r", "n\n1\n-2\n")
            [letter] = await until(lambda: held_items.found(bus.bus.store, "dead"))
            await send_edited(bus, letter.id, b'{"n": 2}')
        rows = db.execute("SELECT id FROM stock ORDER BY n").fetchall()
    uids = NumberedUids(accepted.id, "part")
    assert rows == [(f"{uids.uid(1)}.db",), (f"{uids.uid(2)}.db.c1",)]
