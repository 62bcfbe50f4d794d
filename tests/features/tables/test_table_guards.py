"""The limits and records of a change of a table."""

import base64

import pytest
from msgspec.structs import replace
from support.table_bus import CONFIG, PLANTS, open_table_bus
from support.users import bearer

from esb.admin.changes.applying import reload
from esb.admin.control_bus import create_control_bus
from esb.admin.request_parsing import Forbidden
from esb.admin.serializers import format_time
from esb.errors import ConfigError
from esb.features.tables.applying import apply_draft, submit_draft
from esb.features.tables.draft import read_drafts

pytestmark = pytest.mark.slow

ALLOWING = CONFIG.replace('on = "body.partner",', 'on = "body.partner", allow = ["erp"],')
SSO = """[auth.sso]
oidc = "http://127.0.0.1:1/corp"
id = "esb"
[group.admins]
name = "admins"
role = "admin"
"""


async def read_journal(tables):
    response = await tables.client.get("/audit", headers=bearer("ada"))
    return [(item["what"], item["actor"]) for item in (await response.json())["stores"][0]["records"]]


async def test_a_table_chooses_only_the_targets_that_its_route_allows(tmp_path):
    async with open_table_bus(tmp_path, ALLOWING, {"lookups/partners.csv": b"key,to\na,erp\n"}) as tables:
        assert (await tables.get("/rows", table="partners"))["columns"][1]["choices"] == ["erp"]
        draft = await tables.draft("partners.csv", key="b", to="erp wms")
        assert "allows only erp" in (await tables.act("/apply", draft, status=400))["title"]
        (tmp_path / "lookups/partners.csv").write_text("key,to\na,erp\nb,wms\n")
        with pytest.raises(ConfigError, match=r"partners.csv:3:3 E630"):
            await reload(tables.bus)
        (tmp_path / "routes.toml").write_text(ALLOWING.replace('allow = ["erp"]', 'allow = ["erp", "wms", "wsm"]'))
        with pytest.raises(ConfigError, match='no target named "wsm"'):
            await reload(tables.bus)


async def test_an_admin_of_a_provider_applies_while_a_group_gives_that_role(tmp_path):
    async with open_table_bus(tmp_path, CONFIG + SSO) as tables:
        control, draft = create_control_bus(tables.bus), await tables.draft(code="B", plant="Ulm")
        request = {"draft": draft["id"], "revision": 1, "reason": "moved", "user": "ann@sso", "user_role": "admin"}
        await submit_draft(control, {**request, "at": format_time(tables.bus.clock.now() + 60)})
        (scheduled,) = await read_drafts(control)
        with pytest.raises(Forbidden):
            await apply_draft(control, replace(scheduled, submitter="ann@gone"))
        await apply_draft(control, scheduled)
        assert tables.plant() == "Ulm"


async def test_the_journal_names_both_people_and_no_discard_of_an_upload_without_changes(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        same = await tables.post("/edit", table="plants", upload=base64.b64encode(PLANTS).decode())
        await tables.act("/discard", same["draft"])
        await tables.act("/discard", await tables.draft(code="B", plant="Ulm"))
        await tables.act("/approve", (await tables.change("terms.csv", total=">= 0", days="14"))["draft"], "abe")
        assert (await read_journal(tables))[1:] == [
            ("discard draft", "edda"), ("submit draft", "edda"), ("table", "edda, approved by abe"),
        ]  # fmt: skip
