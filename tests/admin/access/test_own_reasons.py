"""A reason that the configuration gives has no value of a message, so it needs no right to payloads."""

import json
from pathlib import Path

import pytest
from support.table_bus import open_table_bus
from support.users import USERS, bearer

from esb.admin.held.troubles import describe_code

CONFIG = """esb = 2
bus.admin = "127.0.0.1:1"
defaults.owner = "ops"
target.erp.file = "erp"
[route.orders]
from = { file = "in" }
do = [{ read = "json" }, { keep = "body.kg > 0", reason = "nothing to ship" }]
cases = { table = "partners.csv", on = "body.partner", otherwise = "park" }
"""
FILES = {"lookups/partners.csv": b"key,to,drop\na,erp,\nold,,they left in 2025\n"}


@pytest.mark.parametrize(
    ("partner", "kg", "reason"),
    [
        ("old", 1, "they left in 2025"),
        ("Huber", 1, "no row of lookups/partners.csv matches"),
        ("a", 0, "nothing to ship"),
    ],
)
async def test_a_message_says_why_the_configuration_has_ended_it(
    tmp_path: Path, partner: str, kg: int, reason: str
) -> None:
    async with open_table_bus(tmp_path, CONFIG + USERS, FILES) as bus:
        sent = await bus.harness.send("orders", json.dumps({"partner": partner, "kg": kg}))
        page = await (await bus.client.get(f"/ui/messages/{sent.id}", headers=bearer("otto"))).text()
    assert reason in page.lower()
    assert "Huber" not in page


async def test_the_review_of_a_table_names_the_reason_of_a_row(tmp_path: Path) -> None:
    async with open_table_bus(tmp_path, files={"lookups/partners.csv": b"key,to,drop\na,erp,\n"}) as bus:
        await bus.order(1)
        draft = await bus.draft("partners.csv", key="a", to="", drop="closed until 2030")
        review = await bus.get("/review", draft=draft["id"])
    assert "would be dropped (closed until 2030) instead of going to erp" in review["effects"][0]["text"]


def test_the_code_of_a_source_without_its_folder_says_that_it_is_missing() -> None:
    assert describe_code("D472").startswith("the folder is missing")
