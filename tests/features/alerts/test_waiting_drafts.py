"""An approver is told that a draft waits."""

import json

import pytest
from support.http_peer import peer
from support.table_bus import CONFIG, open_table_bus
from support.users import bearer

from esb.admin.monitoring.incidents import find_incidents
from esb.features.alerts.watcher import AlertWatcher, group_reader

MORE = """
[notify.abe]
webhook = "{url}/abe"
owners = ["abe"]
[alert.main]
{condition} = true
for = "0"
resolve_after = "0"
"""


@pytest.mark.slow
@pytest.mark.parametrize("condition", ["drafts", "problems"])
async def test_a_submitted_draft_is_notified_with_its_link_and_is_no_problem(tmp_path, condition):
    async with peer() as hook:
        text = CONFIG.replace("[bus]", '[bus]\npage_url = "https://esb.example.org"')
        async with open_table_bus(tmp_path, text + MORE.format(url=hook.url(""), condition=condition)) as tables:
            watcher = AlertWatcher(tables.bus, group_reader(tables.bus))
            draft = (await tables.change("terms.csv", total=">= 0", days="14"))["draft"]
            page = f"/ui/tables/terms.csv/review?draft={draft['id']}"
            await watcher.check()
            (sent,) = [json.loads(item.body) for item in hook.seen]
            assert sent["title"].endswith("by edda waits for the approval of abe") and "moved" not in str(sent)
            assert sent["link"] == f"https://esb.example.org{page}"
            status = await (await tables.client.get("/status", headers=bearer("ada"))).json()
            assert [item for item in find_incidents(status) if "draft" in item.component] == []
            assert f'href="{page}"' in await (await tables.client.get("/", headers=bearer("ada"))).text()
            fields = {"draft": draft["id"], "revision": draft["revision"], "reason": "no"}
            await tables.client.post("/tables/reject", json=fields, headers=bearer("abe"))
            await watcher.check()
            assert [json.loads(item.body)["event"] for item in hook.seen] == ["opened", "resolved"]
