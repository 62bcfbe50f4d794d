"""Built requests after a release, an erasure and their retention, and those that cannot be shown whole."""

import base64
import json
from pathlib import Path
from typing import Any

import pytest
from support.built_requests import CONFIG, CORRECTIONS, ELEMENT, FILES, ORDER, read_sent, send
from support.wrong_plant import open_plant

from esb.engine.routing import request_builders
from esb.features.erasure.store.mentions import erase_mention
from esb.features.erasure.store.subject import Subject

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("correction", CORRECTIONS)
async def test_a_stored_body_in_another_request_is_not_the_same_content(tmp_path: Path, correction: Any) -> None:
    route, body, target, wrong, right = correction
    async with open_plant(tmp_path, CONFIG, files=FILES) as plant:
        plant.harness.targets[target].answer("422", "ok")
        uid = await send(plant, route, body)
        path = f"/held/dead/preview?target={target}&through=sent"
        assert (await plant.get(path, "paula"))["counts"] == {"same": 1}
        await plant.apply(CONFIG.replace(wrong, "{message.id}"))
        assert (await plant.get(path, "paula"))["counts"] == {"changes": 1}
        await plant.apply(CONFIG.replace(wrong, right))
        preview = await plant.get(path, "paula")
        assert preview["counts"] == {"changes": 1}
        assert right in str(preview)
        assert "Cx9" not in str(preview)
        assert (await plant.post("/held/dead/release", all=True))["released"] == 1
        await plant.harness.advance(1)
        assert right in (await read_sent(plant, uid))[-1]["body"]["text"]


async def test_a_large_body_says_that_its_envelope_is_missing_and_a_corrected_block_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(request_builders, "MAX_BUILT_BYTES", 10)
    async with open_plant(tmp_path, CONFIG, files=FILES) as plant:
        [sent] = await read_sent(plant, await send(plant, "orders", ELEMENT))
        assert "too large" in sent["headers"]["(body)"]
        await plant.apply(CONFIG.replace("it@", "ops@"))
        assert (await plant.get("/process-again?target=erp"))["different"] == {}
        await plant.apply(CONFIG.replace("north", "south"))
        assert (await plant.get("/process-again?target=erp"))["different"] == {"erp": 1}


async def test_a_member_of_a_batch_says_that_its_request_is_missing(tmp_path: Path) -> None:
    config = CONFIG.replace("{body.id}", "1").replace("{body.name}", "all").replace("{body.pin}", "")
    config = config.replace("subject =", 'attachment = "a.json"\nbatch = { count = 2, wait = "2s" }\nsubject =')
    async with open_plant(tmp_path, config, files=FILES) as plant:
        await send(plant, "mails", ORDER)
        uid = await send(plant, "mails", ORDER)
        [sent] = await read_sent(plant, uid)
        assert sent["batch"]
        assert "as the route wrote it" in sent["headers"]["(body)"]
        await plant.apply(config.replace("it@", "ops@"))
        assert (await plant.get("/process-again?target=mail"))["different"] == {}


@pytest.mark.parametrize("correction", CORRECTIONS)
async def test_an_erased_mention_leaves_the_request_and_is_no_change(tmp_path: Path, correction: Any) -> None:
    route, body, target, wrong, _ = correction
    async with open_plant(tmp_path, CONFIG.replace(wrong, "{header.about}"), files=FILES) as plant:
        accepted = await plant.harness.send(route, body, headers={"about": "Annabel-4711"})
        await plant.harness.advance(1)
        assert "Annabel" in str(await read_sent(plant, accepted.id))
        await plant.harness.bus.store.write(lambda it: erase_mention(it.db, Subject("customer", "Annabel-4711"), 1))
        assert "Annabel" not in str(await read_sent(plant, accepted.id))
        await plant.apply(CONFIG.replace(wrong, "{header.about}").replace("it@", "ops@"))
        found = await plant.get(f"/process-again?target={target}")
        assert found["different"] == {}


async def test_escaped_hidden_values_and_logins_stay_hidden(tmp_path: Path) -> None:
    config = CONFIG.replace("text =", 'headers = { X-Auth = "{body.other}" }\nhtml =')
    async with open_plant(tmp_path, config, files=FILES) as plant:
        uid = await send(plant, "mails", json.dumps({"id": "1", "name": "Vega", "pin": "Qq&'Zz", "other": "Ww77"}))
        sent = await read_sent(plant, uid)
        explained = await plant.get(f"/explain/{uid}?steps=1", "paula")
        await plant.apply(config.replace("Deer", "Dear"))
        [found] = (await plant.get("/process-again?target=mail", "paula"))["findings"]
        shown = str([sent, explained["outputs"], found["details"]])
        assert "Dear Vega" in shown
        assert "Zz" not in shown
        assert "Ww77" not in shown


async def test_an_edited_delivery_is_shown_in_its_envelope(tmp_path: Path) -> None:
    async with open_plant(tmp_path, CONFIG, files=FILES) as plant:
        plant.harness.targets["erp"].answer("422", "ok")
        uid = await send(plant, "orders", ELEMENT)
        [delivery] = (await plant.get(f"/messages/{uid}"))["deliveries"]
        edited = base64.b64encode(ELEMENT.replace("A-1", "B-2").encode()).decode()
        assert "error" not in await plant.post("/held/dead/edit", "paula", id=delivery["id"], body=edited)
        assert "A-1" in str(await read_sent(plant, uid))
        await plant.post("/held/dead/release", all=True)
        await plant.harness.advance(1)
        assert "B-2</PlaceOrder></soap:Body>" in str(await read_sent(plant, uid))


async def test_a_request_is_deleted_with_its_record(tmp_path: Path) -> None:
    config = CONFIG.replace("keys =", 'retain = { sent = "1h" }\nkeys =')
    async with open_plant(tmp_path, config, files=FILES) as plant:
        uid = await send(plant, "mails", ORDER)
        assert "Deer" in str(await read_sent(plant, uid))
        await plant.harness.advance(4 * 3600)
        assert await read_sent(plant, uid) == [None]
        await plant.apply(config.replace("it@", "ops@"))
        assert (await plant.get("/process-again?target=mail"))["different"] == {}
