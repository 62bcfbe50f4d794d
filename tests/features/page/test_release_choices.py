"""The page of a held message shows its writes, and offers the choices for them."""

import re
from pathlib import Path

import pytest
from support import held_items
from support.page_bus import open_page_bus

from esb.engine.store.journal_chain import OperatorAction
from esb.plugin.targets import Reply

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.create]
http = "POST http://127.0.0.1:1/create"
[target.out]
memory = "out"
[route.r]
from = { memory = "in" }
do = [{ read = "json" }, { enrich = "create", with = "{body.ref}", into = "local.a" }, { set = { "body.a" = "body.late" } }]
to = ["out"]
"""


@pytest.mark.parametrize(("choice", "writes"), [("keep-answers", 1), ("from-start", 2)])
async def test_a_release_on_the_page_asks_for_a_changed_write(tmp_path: Path, choice: str, writes: int) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus:
        create = bus.harness.targets["create"]
        create.answer(*[Reply(status=200, body=b"{}")] * 2)
        uid = (await bus.harness.send("r", '{"ref": 1}')).id
        await bus.harness.settled()
        await held_items.edit(bus.harness.bus.store, uid, b'{"ref": 2, "late": 1}', OperatorAction(what="edit"))
        page = await bus.text(f"/ui/held/quarantine/item/{uid}")
        assert create.received[0].id in page
        assert f'name="choice" value="{choice}"' in page
        assert "2, was 1" in page
        assert f'name="writes" value="{create.received[0].id}"' in page
        form = {**dict(re.findall(r'name="(csrf\w*)" value="([^"]*)"', page)), "ids": uid}
        refused = await (await bus.client.post("/ui/held/quarantine/release", data=form)).text()
        assert "1 not sent" in refused
        await bus.client.post(
            "/ui/held/quarantine/send-anyway",
            data={**form, "reason": "agreed", "choice": choice, "writes": create.received[0].id},
        )
        await bus.harness.settled()
        assert (len(create.received), len(bus.harness.targets["out"].received)) == (writes, 1)


async def test_a_release_of_many_leaves_an_outdated_dead_letter_to_its_own_page(tmp_path: Path) -> None:
    config = (
        CONFIG.partition("do = ")[0].replace('memory = "out"', 'http = "PUT http://127.0.0.1:1/a"') + 'to = ["out"]'
    )
    async with open_page_bus(tmp_path, config) as bus:
        out = bus.harness.targets["out"]
        out.answer("400")
        for body in ("old", "new"):
            await bus.harness.send("r", body)
            await bus.harness.settled()
        form = dict(re.findall(r'name="(csrf\w*)" value="([^"]*)"', await bus.text("/ui/held/dead")))
        page = await (await bus.client.post("/ui/held/dead/release", data={**form, "target": "out"})).text()
        await bus.harness.settled()
        assert "1 not sent: they would overwrite a newer value" in page
        assert out.bodies == [b"new"]
        form["ids"] = out.received[0].id
        page = await (await bus.client.post("/ui/held/dead/release", data=form)).text()
        assert "1 not sent" in page, "a list of one item has no warning"
        assert 'name="overwrite" value="1"' in page
        await bus.client.post("/ui/held/dead/release", data={**form, "overwrite": "1"})
        await bus.harness.settled()
        assert out.bodies == [b"new", b"old"]


async def test_sending_saves_the_typed_correction_first(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG.partition("do = ")[0] + 'do = [{ read = "json" }]\nto = ["out"]') as bus:
        bus.harness.targets["out"].answer("400", "400")
        await bus.harness.send("r", "1")
        await bus.harness.settled()
        address = f"/ui/held/dead/item/{bus.harness.targets['out'].received[0].id}"
        for text, notice in (("2", "0 arrived, 1 held again"), ("3", "1 item has arrived")):
            page = await bus.text(address)
            assert 'id="fix-text"' in page
            assert 'name="release" value="1"' in page
            form = dict(re.findall(r'name="(csrf\w*|base)" value="([^"]*)"', page))
            response = await bus.client.post(f"{address}/fix", data={**form, "text": text, "release": "1"})
            assert notice in await response.text()
        assert bus.harness.targets["out"].bodies == [b"3"]
