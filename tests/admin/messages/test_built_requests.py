"""Traces, explanations, plans and replays see the request that a target builds."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.soap.envelope import SOAP_1_1, write_envelope
from support.built_requests import CONFIG, CORRECTIONS, ELEMENT, FILES, ORDER, read_sent, send
from support.command_bus import CommandBus
from support.http_peer import peer
from support.wrong_plant import open_plant

from esb.admin.changes.applying import save_change
from esb.admin.held.failed_deliveries import Planning
from esb.admin.held.stored_items import read_stored
from esb.admin.store.replay import Selected
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.dry_run.differences import PlanComparison
from esb.dry_run.explain import example_message
from esb.dry_run.replan import open_watched_replanner
from esb.engine.store.config_changes import PlannedChange
from esb.engine.store.journal_chain import OperatorAction
from esb.message.masking import Mask
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

pytestmark = pytest.mark.slow

EVENT = json.dumps({"specversion": "1.0", "id": "1", "source": "s", "type": "t", "data": {"n": 7}})
BINARY = '\ncloudevents = "binary"'
BUILDERS = {
    "soap": (
        '"orders.wsdl"\noperation = "PlaceOrder"',
        ELEMENT,
        write_envelope(SOAP_1_1, (), ELEMENT.encode()).decode(),
    ),
    "smtp": ('"smtp://127.0.0.1:9"\nfrom = "a@example.org"\nto = "b@example.org"\nsubject = "S"\ntext = "T"', "x", "T"),
    "http": ('"POST http://127.0.0.1:9/"' + BINARY, EVENT, '{"n":7}'),
    "kafka": ('"127.0.0.1:9"\ntopic = "t"' + BINARY, EVENT, '{"n":7}'),
    "mqtt": ('"mqtt://127.0.0.1:9"\ntopic = "t"' + BINARY, EVENT, '{"n":7}'),
    "amqp": ('"amqp://127.0.0.1:9"\nrouting_key = "q"' + BINARY, EVENT, '{"n":7}'),
}
SEND_THE_BODY = {
    "as2",
    "file",
    "ftp",
    "sftp",
    "smb",
    "s3",
    "sqs",
    "eventbridge",
    "stomp",
    "run",
    "memory",
    "mllp",
    "tcp",
    "serial",
}
"""At most a frame of the protocol is added."""
SEND_NO_DOCUMENT = {"any_of", "counter", "ldap", "read_file", "reconcile", "sql"}
OUT = CONFIG.replace('to = ["erp"]', 'to = ["out", "erp"]') + "[target.out]\n"


def test_each_shipped_target_declares_its_request_or_is_known_to_need_none() -> None:
    registry = load_plugins()
    names = set(registry.names("target"))
    assert {name for name in names if registry.get("target", name).builds_request} == set(BUILDERS)
    assert names - set(BUILDERS) == SEND_THE_BODY | SEND_NO_DOCUMENT


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name == "soap" else pytest.mark.soak) for name in BUILDERS]
)
async def test_trace_and_explain_show_the_request(tmp_path: Path, name: str) -> None:
    options, body, wanted = BUILDERS[name]
    async with open_plant(tmp_path, f"{OUT}{name} = {options}\n", files=FILES) as plant:
        uid = await send(plant, "orders", body)
        sent = await read_sent(plant, uid)
        explained = await plant.get(f"/explain/{uid}?steps=1", "paula")
        assert sent[0]["body"]["text"].replace(": ", ":") == wanted
        assert sent[0]["body"] == explained["outputs"][0]["body"]


@pytest.mark.parametrize("option", ["", 'attachment = "order.json"\n'])
async def test_a_mail_hides_hidden_fields_and_needs_the_right_to_see_payloads(tmp_path: Path, option: str) -> None:
    async with open_plant(tmp_path, CONFIG.replace("subject =", f"{option}subject ="), files=FILES) as plant:
        uid = await send(plant, "mails", ORDER)
        [sent] = await read_sent(plant, uid)
        assert sent["headers"]["subject"] == "Order 4711"
        assert ('"id"' in sent["body"]["text"]) == bool(option)
        for shown in (sent, await plant.get(f"/explain/{uid}?steps=1", "paula")):
            assert "Deer Vega" in str(shown)
            assert "Cx9" not in str(shown)
        assert "Vega" not in str(await plant.get(f"/messages/{uid}", "vera"))


@pytest.mark.parametrize("has_record", [True, False])
@pytest.mark.parametrize("correction", CORRECTIONS)
async def test_a_corrected_request_is_sent_again_once(tmp_path: Path, correction: Any, has_record: bool) -> None:
    route, body, target, wrong, right = correction
    async with open_plant(tmp_path, CONFIG, files=FILES) as plant:
        bus = plant.harness.bus
        await save_change(bus, PlannedChange("", bus.config.hash), OperatorAction(what="start"), {})
        uid = await send(plant, route, body)
        if not has_record:
            await bus.store.write(lambda transaction: transaction.db.execute("DELETE FROM sent").close())
        before = await read_sent(plant, uid)
        await plant.apply(CONFIG.replace(":9", ":8").replace("blocks =", 'url = "http://127.0.0.1:8/"\nblocks ='))
        assert (await plant.get(f"/process-again?target={target}"))["different"] == {}
        await plant.apply(CONFIG.replace(wrong, right))
        [found] = (await plant.get(f"/process-again?target={target}", "paula"))["findings"]
        assert right in str(found["details"])
        assert "Cx9" not in str(found)
        await plant.post("/process-again", target=target, name="again", reason="typo")
        while any(run["phase"] == "running" for run in (await plant.get("/replays"))["replays"]):
            await plant.harness.advance(1)
        await plant.harness.advance(1)
        old, new = await read_sent(plant, uid)
        assert [old] == before
        assert right in new["body"]["text"]
        assert plant.harness.targets[target].bodies == [body.encode()] * 2
        assert (await plant.get(f"/process-again?target={target}"))["different"] == {}


@pytest.mark.parametrize("correction", CORRECTIONS)
async def test_a_plan_shows_the_corrected_request(tmp_path: Path, correction: Any) -> None:
    route, body, _, wrong, right = correction
    registry = load_plugins()
    old = load(write_config(tmp_path, CONFIG, FILES), registry)
    new = load(write_config(tmp_path, CONFIG.replace(wrong, right), FILES), registry)
    row = example_message(route, body.encode(), {}, 0.0)
    async with (
        open_watched_replanner(old, registry, VirtualClock()) as before,
        open_watched_replanner(new, registry, VirtualClock()) as after,
    ):
        [difference], _ = PlanComparison(before, after).compare(before.plan(row), after.plan(row))
        assert right in str(difference.details(Mask()))


async def test_logins_of_an_envelope_and_of_a_form_are_not_stored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ESB_TEST_KEY", "q7Z")
    async with peer() as server:
        login = f'url = "{server.url()}"\nlogin = {{ user = "u", password = "secret:key" }}\nsecrets.Tenant = "secret:key"\n'
        form = 'upload = { name = "a.xml", fields = { kind = "order", sign = "{secret:key}" } }\n'
        config = OUT.replace("blocks =", f"{login}blocks =") + f'http = "POST {server.url()}"\n{form}'
        config += '[secrets]\nkey = "env:ESB_TEST_KEY"\n'
        async with open_plant(tmp_path, config, files=FILES, real=["out", "erp"]) as plant:
            upload, call = await read_sent(plant, await send(plant, "orders", ELEMENT))
            records = await plant.harness.bus.store.query(lambda db: db.execute("SELECT record FROM sent").fetchall())
    assert [b"q7Z" in request.body for request in server.seen] == [True, True]
    assert [b"q7Z" in record for (record,) in records] == [False, False]
    assert upload["headers"].items() >= {"kind": "order", "file": "a.xml", "sign": "***"}.items()
    assert "***</Tenant>" in call["body"]["text"]
    assert "***</wsse:Security>" in call["body"]["text"]


def test_explain_prints_the_text_of_a_mail_and_its_subject_apart(tmp_path: Path) -> None:
    write_config(tmp_path, CONFIG, {**FILES, "order.json": ORDER})
    result = CommandBus(tmp_path, CONFIG).call("explain", "mails", str(tmp_path / "order.json"), "--output", "mail")
    assert result.stdout == "Deer Vega, your code is Cx9."
    assert "subject: Order 4711" in result.stderr


async def test_a_replay_previews_the_mail_and_waits_for_a_text_that_is_only_planned(tmp_path: Path) -> None:
    async with open_plant(tmp_path, CONFIG, files=FILES) as plant:
        bus = plant.harness.bus
        plant.harness.targets["mail"].answer("422")
        await send(plant, "mails", ORDER)
        preview = str(await plant.get("/held/dead/preview?target=mail", "paula"))
        assert "Deer Vega" in preview
        assert "Cx9" not in preview
        planned = load(write_config(tmp_path, CONFIG.replace("Deer", "Dear"), FILES), bus.registry)
        items = await bus.store.query(read_stored, [Selected(1)], planned)
        async with open_watched_replanner(planned, bus.registry, bus.clock) as replanner:
            [trial] = await asyncio.to_thread(Planning(planned, bus.registry).try_all, items, replanner, bus.config)
        assert trial.verdict == "untried"
        assert "Apply the configuration first" in trial.details[-1]
