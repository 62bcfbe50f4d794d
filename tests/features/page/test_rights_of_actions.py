"""Actions of users are recorded in the journal, and their responses respect the rights of the user."""

import base64
import json
from pathlib import Path
from typing import Any

import pytest
from support.page_bus import PageBus, open_page_bus
from support.users import USERS, bearer

from esb import Reply
from esb.admin.changes.target_probe import ProbeAnswer
from esb.errors import Rejected, Unavailable

CONFIG = """
esb = 2
[bus]
hide = ["iban"]
reload = "watch"
[defaults]
owner = "Sales IT"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
to = ["erp"]
"""
QUOTING = "no customer 'Zaunkoenig'"


async def read(bus: PageBus, user: str, path: str) -> str:
    return str(await (await bus.client.get(path, headers=bearer(user), raise_for_status=True)).text())


async def post(bus: PageBus, user: str, path: str, **fields: Any) -> Any:
    return await (await bus.client.post(path, json=fields, headers=bearer(user))).json()


@pytest.mark.slow
async def test_failed_attempts_and_replays_quote_values_only_with_the_right(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG + USERS) as bus:
        bus.harness.targets["erp"].answer(Rejected(QUOTING), Rejected(QUOTING))
        await bus.harness.send("orders", "{}")
        await bus.harness.settled()
        await post(bus, "otto", "/replays", name="again", kind="dead", all=True, reason="the 'second' try")
        while json.loads(await read(bus, "ada", "/replays/again"))["phase"] == "running":
            await bus.harness.advance(1)
        for path in ("/activity/target?name=erp", "/ui/targets/erp", "/replays", "/ui/replays/again"):
            assert "Zaunkoenig" in await read(bus, "ada", path), path
            assert "Zaunkoenig" not in await read(bus, "vera", path), path
        assert "the 'second' try" in await read(bus, "vera", "/replays")


@pytest.mark.slow
@pytest.mark.parametrize(("field", "user"), [("iban", "ada"), ("name", "vera")])
async def test_an_order_key_is_hidden_like_the_field_that_it_is_made_of(tmp_path: Path, field: str, user: str) -> None:
    config = CONFIG.replace('memory = "erp"', f'memory = "erp"\norder_by = "{{body.{field}}}"')
    async with open_page_bus(tmp_path, config + 'do = [{ read = "json" }]\n' + USERS) as bus:
        bus.harness.targets["erp"].answer("down for 1h")
        for _ in range(2):
            await bus.harness.send("orders", json.dumps({field: "Zaunkoenig"}))
            await bus.harness.settled()
        for path in ("/waiting", "/ui/targets/erp"):
            text = await read(bus, user, path)
            assert ("with the same order key" in text, "Zaunkoenig" in text) == (True, False)


async def test_a_probe_gets_only_the_code_of_the_last_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def probe(spec: Any, subject: str, services: Any) -> ProbeAnswer:
        return ProbeAnswer("unproven", "it responds")

    monkeypatch.setattr("esb.admin.operation.targets.probe_login", probe)
    async with open_page_bus(tmp_path, CONFIG + USERS) as bus:
        bus.harness.targets["erp"].answer(*[Unavailable(QUOTING)] * 9)
        await bus.harness.send("orders", "{}")
        await bus.harness.settled()
        said = (await post(bus, "otto", "/probe", target="erp"))["said"]
    assert said == "it responds. A waiting delivery failed with D410 the target has an error at the moment"


async def test_an_operator_without_the_right_can_waive_a_rule_with_quotes_in_its_name(tmp_path: Path) -> None:
    contract = '[field]\nland = { type = "text" }\n[[rule]]\nname = \'land is "DE"\'\nholds = \'body.land == "DE"\'\n'
    config = CONFIG + 'do = [{ read = "json" }, { check = "order@1" }]\nbad = "quarantine"\n' + USERS
    async with open_page_bus(tmp_path, config, {"contracts/order@1.toml": contract}) as bus:
        await bus.harness.send("orders", '{"land": "AT"}')
        await bus.harness.settled()
        (group,) = json.loads(await read(bus, "otto", "/held/quarantine"))["groups"]
        assert (await post(bus, "otto", "/waive", all=True, rule=group["rule"], reason="agreed"))["waived"] == 1


async def test_only_an_admin_lets_the_bus_load_the_files_on_disk(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG + USERS) as bus:
        uid = (await post(bus, "otto", "/inject", route="orders", body=""))["id"]
        for path, status in ((f"/explain/{uid}?disk=1", 200), ("/held/dead/preview?through=plan:0123456789ab", 409)):
            assert (await bus.client.get(path, headers=bearer("ada"))).status == status
            assert (await bus.client.get(path, headers=bearer("paula"))).status == 403
        replay = {"name": "early", "kind": "dead", "all": True, "through": "plan:0123456789ab"}
        assert (await post(bus, "paula", "/replays", **replay))["code"] == "C403"


async def test_the_journal_names_who_sent_a_message_reloaded_and_drained(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG + USERS) as bus:
        await post(bus, "otto", "/inject", route="orders", body="")
        await bus.harness.settled()
        (tmp_path / "routes.toml").write_text(CONFIG.replace("Sales IT", "Service") + USERS)
        await post(bus, "ada", "/reload")
        await post(bus, "ada", "/drain")
        actions = json.loads(await read(bus, "vera", "/actions"))["actions"]
    assert {(item["actor"], item["what"]) for item in actions} >= {
        ("otto", "send"),
        ("ada", "reload"),
        ("ada", "drain"),
    }


async def test_hidden_fields_stay_hidden_in_the_reply_to_a_sent_message(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG.replace('"orders" }', '"orders", reply = "from:erp" }') + USERS) as bus:
        bus.harness.targets["erp"].answer(Reply(status=200, body=b'{"iban": "DE991234", "name": "Huber"}'))
        sent = await post(bus, "paula", "/inject", route="orders", body=base64.b64encode(b"{}").decode())
    assert "Huber" in sent["reply"]["body"]["text"]
    assert "DE991234" not in sent["reply"]["body"]["text"]


async def test_the_map_shows_no_login_that_an_address_has(tmp_path: Path) -> None:
    config = CONFIG.replace('memory = "erp"', 'memory = "erp --password=Wren"').replace('"orders" }', '"token=Wren" }')
    async with open_page_bus(tmp_path, config + USERS) as bus:
        for path in ("/graph", "/ui/map", "/ui/map?view=routes"):
            assert "Wren" not in await read(bus, "vera", path)
