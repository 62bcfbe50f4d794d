"""A key of a message can be a value. A user without the right to payloads gets only those that the configuration has."""

import json
import re
from pathlib import Path

import pytest
from support.page_bus import open_page_bus
from support.users import USERS, bearer

from esb.admin.access.path_keys import hide_unknown_keys

CONFIG = """esb = 2
defaults.owner = "ops"
target.erp = { memory = "erp" }
[route.limits]
from = { memory = "limits" }
bad = "quarantine"
do = [{ read = "json" }, { check = "limits@1" }]
to = ["erp"]
"""
ACCOUNT = {"properties": {"limit": {"type": "integer"}}}
FILES = {"contracts/limits@1.json": json.dumps({"properties": {"accounts": {"additionalProperties": ACCOUNT}}})}
KEY = "Qzmeier"


@pytest.mark.slow
async def test_no_view_and_no_search_has_a_key_that_only_the_message_has(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG + USERS, FILES) as bus:

        async def read(user: str, path: str) -> str:
            return await (await bus.client.get(path, headers=bearer(user), raise_for_status=True)).text()

        uid = (await bus.harness.send("limits", json.dumps({"accounts": {KEY: {"limit": "high"}}}))).id
        await bus.harness.settled()
        await bus.harness.advance(120)
        paths = ["/held/held", "/held/quarantine/show", f"/messages/{uid}", f"/trace/{uid}", "/messages", "/quality"]
        paths += ["/status", "/", "/ui/held", f"/ui/messages/{uid}", "/ui/routes/limits", "/search?q=limit", "/report"]
        for path in paths:
            assert re.findall(f".{{0,80}}{KEY}", await read("otto", path)) == [], path
        assert "Field body.accounts.*.limit" in await read("otto", "/held/held")
        assert json.loads(await read("otto", f"/search?q={KEY}"))["found"] == []
        assert f"body.accounts.{KEY}.limit" in await read("paula", "/held/held")


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("Field body.lines[3].qty: wrong", "Field body.lines[3].qty: wrong"),
        ('body.lines["@qty"]', 'body.lines["@qty"]'),
        ('body["ann@example.org"].qty', "body.*.qty"),
        ('body.lines["4711"]', "body.lines.*"),
        ('body["a"] b"].qty', "body.*.qty"),
        ("body.lines[].Meier", "body.lines[].*"),
        ("body.Müller.qty", "body.*.qty"),
        ('Field body.lines["a text that is cut...', "Field body.lines.*"),
    ],
)
def test_a_path_keeps_its_indexes_and_known_names(text: str, shown: str) -> None:
    assert hide_unknown_keys(text, frozenset({"lines", "qty"})) == shown
