"""The output of each step, for a stored message and in the playground."""

import base64
import json
import logging
from pathlib import Path
from typing import Any

import pytest
from support.order_bus import MAPPED, ORDER, SENT, command, count_rows, open_bus, send

from esb.admin.control_bus import create_control_bus
from esb.admin.messages.message_trace import explain_message
from esb.admin.messages.message_view import show_message
from esb.admin.messages.playground import explain_pasted
from esb.admin.request_parsing import BadRequest
from esb.engine.store.sqlite.body_files import BodyFiles
from esb.testing.harness import Harness


async def paste(bus: Harness, text: str) -> Any:
    request = {"route": "orders", "body": base64.b64encode(text.encode()).decode()}
    return await explain_pasted(create_control_bus(bus.bus), request)


@pytest.mark.slow
async def test_explain_prints_the_result_of_each_step(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:
        uid = await send(bus)
    (tmp_path / "order.json").write_text(ORDER)
    for words in ([uid], ["orders", str(tmp_path / "order.json")]):
        text = await command(tmp_path, "explain", *words, "--steps")
        assert [" ".join(line.split()) for line in text[text.index("after read") :].splitlines()] == [
            "after read: read", "> {", '> "id": "4711",', '> "customer": "Huber"', "> }",
            "after map: changed", "> {", '> "number": "4711",', '> "who": "Huber"', "> }",
            "after write: written", f"> {SENT}", "for erp:", f"> {SENT}",
        ]  # fmt: skip


async def test_the_playground_stores_sends_and_logs_nothing(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "esb.steps")
    async with open_bus(tmp_path, steps=f'{{ log = "order {{body.id}}" }}, {MAPPED}') as bus:
        assert (await paste(bus, ORDER))["outputs"][0]["body"]["text"] == SENT
        broken = await paste(bus, "{")
        assert (broken["state"], [step["change"] for step in broken["steps"]]) == ("quarantined", ["failed"])
        await bus.settled()
        assert [await count_rows(bus, table) for table in ("message", "body", "delivery", "keyed")] == [0] * 4
        assert "order 4711" not in caplog.text
        await send(bus)
        assert "order 4711" in caplog.text
        with pytest.raises(BadRequest, match="more than 1,000,000 bytes"):
            await paste(bus, " " * 1_000_001)


@pytest.mark.slow
@pytest.mark.parametrize("padding", [0, 70_000, 200_000])
async def test_a_hidden_value_is_in_no_output_under_any_name(
    tmp_path: Path, padding: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.admin.access.redactor.MAX_VIEW_SEARCH_BYTES", 100_000)
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / "order@1.toml").write_text(
        '[field]\nid = { type = "text" }\ncustomer = { class = "pii" }'
    )
    async with open_bus(tmp_path, steps=f'{{ check = "order@1" }}, {MAPPED}') as bus:
        request = {"id": await send(bus, " " * padding + ORDER), "steps": "1"}
        masked = await explain_message(create_control_bus(bus.bus), request)
        clear = await explain_message(create_control_bus(bus.bus), {**request, "unmask": "a complaint"})
    assert "Huber" not in json.dumps(masked)
    assert ("may repeat hidden values" if padding > 100_000 else '"who":"pii:') in masked["outputs"][0]["body"]["text"]
    assert clear["outputs"][0]["body"]["text"] == SENT


@pytest.mark.slow
async def test_a_field_that_is_hidden_today_is_hidden_in_an_older_configuration(tmp_path: Path) -> None:
    cases = """cases = [{ name = "x", when = 'body.customer != ""', to = ["erp"] }, { name = "y", otherwise = true, drop = "no" }]\n"""
    async with open_bus(tmp_path, steps="", route=cases) as bus:
        uid = await send(bus)
    async with open_bus(tmp_path, steps="", route=f'{cases}[bus]\nhide = ["customer"]') as bus:
        for steps in ("", "1"):
            text = json.dumps(await explain_message(create_control_bus(bus.bus), {"id": uid, "steps": steps}))
            assert ("body.customer" in text, "Huber" in text) == (True, False)


@pytest.mark.slow
async def test_only_the_beginning_of_a_large_body_is_read_to_show_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    body = json.dumps({"id": "1", "customer": "ü" * 600_000}, ensure_ascii=False)
    async with open_bus(tmp_path, steps="") as bus:
        uid = await send(bus, body)
        monkeypatch.delattr(BodyFiles, "read")
        shown = await show_message(create_control_bus(bus.bus), {"id": uid, "body": "1", "cut": 100})
    for view in (shown["body"], shown["deliveries"][0]["sent"]["body"]):
        assert (view["text"], view["size"], view["cut"]) == (body[:100], len(body.encode()), True)
