"""Classified fields are hidden in every output. Unmasking needs the right and is recorded."""

import asyncio
import gzip
import json
import re
import stat
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from support.page_client import read_page

from esb import Reply
from esb.admin.access.redactor import Redactor
from esb.admin.api.payload_fields import NO_RIGHT
from esb.admin.changes import applying as config_versions
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import list_endpoints
from esb.admin.messages.message_view import show_message
from esb.admin.store import message_queries
from esb.admin.store_access import open_read_access, writable_access
from esb.auth.auths import new_key
from esb.cli import esb
from esb.config.loader import load
from esb.features.drafts.editing import open_file
from esb.features.replay.handlers import show_replay, start_replay
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness

CONTRACT = """
[field]
id = { type = "text", required = true }
"customer.name" = { class = "pii" }
card = { class = "pci", length = "..30" }
birth = { class = "phi" }
amount = { type = "int" }
"""
CONFIG = """
esb = 2
[bus]
hide = ["salary"]
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[map.short]
who = "body.customer.name"
salary = "body.salary"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { check = "order@1" }]
keys = { customer = "{body.customer.name}", order = "{body.id}" }
cases = [
  { name = "odd", when = 'body.amount == 9 && int(body.customer.name) > 100', to = ["erp"] },
  { name = "vip", when = 'body.amount == 2 && body.customer.name == "Grete " + "Samsa"', to = ["erp"] },
  { name = "new", when = 'body.amount == 1', do = [{ map = "short" }, { write = "json" }], to = ["erp"] },
]
[route.lines]
from = { memory = "lines" }
do = [{ read = "csv", delimiter = ";" }, { check = "order@1", bad = "quarantine" }]
to = ["erp"]
"""
WRONG_TEST = """
[[test]]
name = "wrong"
route = "orders"
given = { text = '{"id": "7", "amount": 1, "customer": {"name": "Grete Samsa"}, "salary": "71500"}' }
expect = { bodies = { erp = { who = "nobody", salary = "1" } } }
"""
BOXES = ("dead", "parked", "quarantine")
VALUES = ("Grete Samsa", "4111-1111-1111-1111", "1915-10-01", "71500")
ORDER = {
    "id": "7", "amount": 2, "customer": {"name": VALUES[0]}, "card": VALUES[1], "birth": VALUES[2], "salary": VALUES[3],
}  # fmt: skip


@asynccontextmanager
async def filled_bus(tmp_path: Path) -> AsyncIterator[tuple[Harness, dict[str, str]]]:
    """A bus with a message of each fate; by its name the id of each."""
    registry = load_plugins()
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / "order@1.toml").write_text(CONTRACT)
    (tmp_path / "routes.toml").write_text(CONFIG)
    async with open_config_harness(load(tmp_path / "routes.toml", registry), registry, tmp_path) as bus:
        ids = {"done": await sent(bus, {})}
        bus.targets["erp"].answer(f"422 {VALUES[0]} has no card {VALUES[1]}")
        ids["dead"] = await sent(bus, {"amount": 1})
        ids["quarantine"] = await sent(bus, {"amount": 9})
        ids["unmatched"] = await sent(bus, {"amount": 3})
        ids["bad"] = await sent(bus, {"amount": VALUES[2]})
        ids["csv"] = (await bus.send("lines", "id;card;birth;salary;amount\n9;{1};{2};{3};x\n".format(*VALUES))).id
        await bus.settled()
        yield bus, ids


@pytest.fixture
async def filled(tmp_path: Path) -> AsyncIterator[tuple[Harness, dict[str, str]]]:
    async with filled_bus(tmp_path) as made:
        yield made


async def sent(bus: Harness, other: Mapping[str, Any]) -> str:
    accepted = await bus.send("orders", json.dumps({**ORDER, **other}))
    await bus.settled()
    return accepted.id


def seen_in(text: str) -> list[str]:
    return [value for value in VALUES if value in text]


def asked_for(door: str, ids: Mapping[str, str]) -> list[dict[str, Any]]:
    """Requests to an endpoint: one for each message where it takes an id."""
    if "{id}" in door:
        return [{"id": name, "body": "1"} for name in ids.values()]
    if "{kind}" in door:
        return [{"kind": kind, "body": "1"} for kind in ("dead", "parked", "quarantine")]
    if "{scope}" in door:
        return [{"scope": "route", "name": "orders"}, {"scope": "target", "name": "erp"}]
    if "{name}" in door:
        return [{"name": "again"}]
    return [{"ids": [f"{ids['dead']}.erp"], "name": "erp" if "target" in door else "orders"}]


@pytest.mark.slow
async def test_no_answer_page_or_log_line_has_a_hidden_value(
    filled: tuple[Harness, dict[str, str]], caplog: pytest.LogCaptureFixture
) -> None:
    bus, ids = filled
    control = ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)
    answers: dict[str, str] = {}
    await config_versions.begin(bus.bus)
    bus.targets["erp"].answer(f"422 {VALUES[0]} has no card {VALUES[1]}")
    await start_replay(control, {"name": "again", "kind": "dead", "all": True, "wait": "1000d"})
    while (await show_replay(control, {"name": "again"}))["phase"] == "running":
        await bus.advance(0.1)
    draft = (await open_file(control, {}))["draft"]
    for door in (door for door in list_endpoints() if door.method == "GET"):
        config = {item.name: bus.bus.config.hash for item in door.parameters if item.name == "table" and item.required}
        if door.path == "/certificates":
            continue  # it needs a connection, and shows nothing of a message
        if door.path in ("/tables/review", "/tables/affected", "/tables/process-again"):
            continue  # they need a table's file
        config |= {"table": "route.orders"} if door.path.startswith("/tables") else {}
        config |= {"setting": "target.erp"} if door.path == "/config/setting" else {}
        config |= {"draft": draft} if door.path.startswith("/drafts/") else {}
        config |= {item.name: "erp" for item in door.parameters if item.name == "target" and item.required}
        for asked in asked_for(door.path, ids):
            answers[f"{door.path} {asked}"] = json.dumps(await door.handler(control, asked | config), default=str)
    answers["page"] = await read_page(bus.bus, "/") + await read_page(bus.bus, "/ui/map")
    answers["page"] += await read_page(bus.bus, "/ui/map?view=routes")
    for page in (*BOXES, *(f"{kind}/replay" for kind in BOXES), f"dead/item/{ids['dead']}.erp"):
        answers[page] = await read_page(bus.bus, f"/ui/held/{page}")
    answers["log"] = caplog.text
    assert {name: found for name, text in answers.items() if (found := seen_in(text))} == {}
    assert "pii:" in answers[f"/messages/{{id}} {{'id': '{ids['done']}', 'body': '1'}}"]


def run_command(folder: Path, line: list[str], **environment: str) -> Result:
    return CliRunner().invoke(esb, [*line, "-f", str(folder / "routes.toml")], env=environment, prog_name="esb")


@pytest.fixture
async def stopped(tmp_path: Path) -> dict[str, str]:
    """The ids in a store whose bus has stopped."""
    async with filled_bus(tmp_path) as (_, ids):
        return ids


@pytest.mark.slow
def test_no_command_shows_a_hidden_value(stopped: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "order.json").write_text(json.dumps(ORDER))
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests" / "wrong.toml").write_text(WRONG_TEST)
    lines = [["status", "--html"], ["messages"], ["waiting"], ["test"]]
    lines += [["explain", "orders", "--input", str(tmp_path / "order.json")]]
    lines += [["held", *verb, "--all"] for verb in (["list"], ["show", "--body"], ["show", "--json"])]
    for name in (stopped["dead"], stopped["csv"]):
        lines += [["messages", "show", name, "--body"], ["explain", name], ["trace", name]]
    output = {" ".join(line): run_command(tmp_path, line).output for line in lines}
    assert {name: found for name, text in output.items() if (found := seen_in(text))} == {}
    assert "pii:" in output["held show --body --all"]
    assert "FAILED wrong" in output["test"]


@pytest.mark.slow
def test_unmasking_needs_a_reason_which_is_recorded(stopped: dict[str, str], tmp_path: Path) -> None:
    show = ["messages", "show", stopped["done"], "--body"]
    assert run_command(tmp_path, [*show, "--unmask"]).exit_code == 2
    assert run_command(tmp_path, [*show, "--why", "a complaint"]).exit_code == 2
    seen = run_command(tmp_path, [*show, "--unmask", "--why", "a complaint"])
    assert seen_in(seen.output) == list(VALUES)
    found = json.loads(
        run_command(tmp_path, ["explain", stopped["done"], "--unmask", "--why", "again", "--json"]).output
    )
    assert '"Grete Samsa"' in json.dumps(found).replace("\\", "")
    with open_read_access(tmp_path / "var") as access:
        acts = asyncio.run(access.query(message_queries.actions, 10))
    assert [(act.what, act.object, act.why) for act in acts if act.what == "unmask"] == [
        ("unmask", f"message {stopped['done']}", "again"), ("unmask", f"message {stopped['done']}", "a complaint")
    ]  # fmt: skip


@pytest.mark.slow
def test_bodies_with_hidden_values_are_exported_whole_or_not_at_all_and_no_pseudonym_goes_back(
    stopped: dict[str, str], tmp_path: Path
) -> None:
    name, place = stopped["bad"], tmp_path / "out.json"
    refused = run_command(tmp_path, ["held", "export", name, "-o", str(place)])
    assert (refused.exit_code, place.exists()) == (1, False)
    assert "--unmask" in refused.output
    run_command(tmp_path, ["held", "export", name, "-o", str(place), "--unmask", "--why", "to mend it"])
    assert json.loads(place.read_text()) == {**ORDER, "amount": VALUES[2]}
    shown = json.loads(run_command(tmp_path, ["held", "show", name, "--body", "--json"]).stdout)
    place.write_text(shown["letters"][0]["original"]["text"])
    refused = run_command(tmp_path, ["held", "edit", name, str(place)])
    assert (refused.exit_code, refused.output) == (
        2,
        "C400 this body contains pseudonyms (pii:7f3a9c01), which would be sent in place of the hidden values. "
        "Export it with --unmask, then edit the exported file\n",
    )  # fmt: skip


@pytest.mark.slow
def test_only_the_keys_that_the_configuration_names_may_unmask(stopped: dict[str, str], tmp_path: Path) -> None:
    key, line = new_key("ann")
    (tmp_path / "privacy").write_text(line)
    named = CONFIG.replace('hide = ["salary"]', 'hide = ["salary"]\nunmask = "privacy"')
    (tmp_path / "routes.toml").write_text(f'{named}[auth.privacy]\napi-key = "file:privacy"\n')
    show = ["messages", "show", stopped["done"], "--body", "--unmask", "--why", "a complaint"]
    refused = run_command(tmp_path, show, ESB_KEY="")
    assert (refused.exit_code, seen_in(refused.output)) == (1, [])
    assert seen_in(run_command(tmp_path, show, ESB_KEY=key).output) == list(VALUES)
    with open_read_access(tmp_path / "var") as access:
        acts = asyncio.run(access.query(message_queries.actions, 3))
    assert [act.what for act in acts] == ["view payloads", "unmask", "refused request"]
    assert (acts[1].actor, acts[1].why) == (key.partition(".")[0], "a complaint")


@pytest.mark.slow
async def test_one_value_has_one_pseudonym_in_every_message_and_format(
    filled: tuple[Harness, dict[str, str]], tmp_path: Path
) -> None:
    bus, ids = filled
    control = ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)
    reported = [
        (await show_message(control, {"id": ids[name], "body": "1"}))["body"]["text"] for name in ("done", "bad", "csv")
    ]
    cards = [set(re.findall("pci:[0-9a-f]{8}", text)) for text in reported]
    assert cards[0] == cards[1] == cards[2] != set()
    key = tmp_path / "var" / "pseudonyms.key"
    assert (stat.S_IMODE(key.stat().st_mode), key.stat().st_size) == (0o600, 32)


@pytest.mark.slow
@pytest.mark.parametrize(
    "body",
    [
        "MSH|^~\\&|A|B|C|D|20260301||ADT^A01|7|P|2.5\rPID|1||7||Grete Samsa\rNTE|1||token=abc\r",
        "\ufeffUNB+UNOC:3+A+B+260301:0930+7'UNH+1+ORDERS:D:96A:UN'NAD+BY+++Grete Samsa'UNT+3+1'UNZ+1+7'",
        "ISA*00*          *00*~N1*BY*Grete Samsa~",
        "H|\\^&\rP|1||7||Grete Samsa\rL|1|N\r",
    ],
    ids=["hl7", "edifact", "x12", "astm"],
)
async def test_a_body_of_segments_is_withheld_when_fields_are_hidden(body: str) -> None:
    config = CONFIG.partition("[map.short]")[0] + '[route.orders]\nfrom = { memory = "orders" }\nto = ["erp"]\n'
    async with open_harness(config) as bus:
        bus.targets["erp"].answer(Reply(body=b"Grete Samsa is admitted"))
        asked = {"id": (await bus.send("orders", body)).id, "body": "1"}
        await bus.settled()
        control = ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)
        shown = await show_message(control, asked)
        assert seen_in(json.dumps(shown, default=str)) == []
        assert "unmask the message" in shown["body"]["text"]
        assert (await show_message(control, {**asked, "unmask": "a complaint"}))["body"]["text"].endswith(body[-20:])


@pytest.mark.slow
async def test_a_hidden_field_hides_nothing_else_of_its_name(filled: tuple[Harness, dict[str, str]]) -> None:
    bus, _ = filled
    accepted = await bus.send("orders", json.dumps(ORDER), about={"name": "orders-7.json"})
    shown = await show_message(ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus), {"id": accepted.id})
    assert shown["source"] == {"name": "orders-7.json"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "is_masked"),
    [
        ('{"password": "Grete Samsa", "town": "Köln"}'.encode("cp1252"), True),
        ('{"password": "Grete Samsa"}'.encode("utf-16"), True),
        (gzip.compress(b'{"password": "Grete Samsa"}'), True),
        (gzip.compress(b'{"town": "Prague"}'), False),
        (b"%PDF-1.7\n\0\xff", False),
    ],
    ids=["cp1252", "utf-16", "gzip", "gzip without", "pdf"],
)
async def test_bytes_are_shown_only_without_a_password(body: bytes, is_masked: bool) -> None:
    config = 'esb = 2\n[defaults]\nowner = "a@example.org"\n[target.erp]\nmemory = "erp"\n'
    async with open_harness(config + '[route.orders]\nfrom = { memory = "orders" }\nto = ["erp"]\n') as bus:
        shown = await Redactor(bus.bus.config).redact_body(body)
    assert (shown.get("masked", False), "base64" in shown) == (is_masked, not is_masked)
    assert seen_in(str(shown)) == []


def test_an_export_without_the_right_names_that_right(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    withheld = {"id": "7", "original": {"text": NO_RIGHT, "masked": True, "withheld": True}}
    monkeypatch.setattr("esb.cli.repair.export_edit.read_dead_letters", lambda *given, **named: iter([withheld]))
    refused = run_command(tmp_path, ["held", "export", "--kind", "dead", "--all", "-o", str(tmp_path / "out")])
    assert (refused.exit_code, list((tmp_path / "out").iterdir())) == (1, [])
    assert "payloads = true" in refused.output
    assert "--unmask" not in refused.output
