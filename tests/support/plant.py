"""The configuration of a small plant, and traffic for it."""

import json
from pathlib import Path

from esb.testing.harness import Harness

PLANT = """
esb = 2
[bus]
name = "plant"
time_zone = "Europe/Berlin"
hide = ["customer"]
[defaults]
owner = "Sales IT"
safe_to_repeat = true
[secrets]
erp = "file:erp.key"
[auth.erp]
bearer = "secret:erp"
[target.erp]
about = "Sales orders of the ERP"
http = "POST https://erp.example.org/api/orders"
auth = "erp"
timeout = "10s"
[target.review]
file = "review"
[map.order]
number = "body.id"
amount = "body.total"
[route.orders]
about = "Orders of the web shop"
contact = "sales-it@example.org"
runbook = "https://wiki.example.org/orders"
review_by = "2020-01-31"
from = { memory = "web-shop" }
keys = { order = "{body.id}" }
do = [{ read = "json" }]
cases = [
  { name = "large", when = "body.total > 1000", to = ["review"] },
  { name = "empty", when = "body.total == 0", drop = "nothing was ordered" },
  { name = "usual", otherwise = true, do = [{ map = "order" }, { write = "json" }], to = ["erp"] },
]
"""
SECRET = "a-login-that-nobody-may-see"
FILES = {"erp.key": SECRET}


async def send_orders(harness: Harness, count: int, total: int = 120, first: int = 4711) -> None:
    for number in range(first, first + count):
        await harness.send("orders", json.dumps({"id": number, "total": total, "customer": "Huber"}))
    await harness.settled()


def change_file(folder: Path, old: str, new: str) -> None:
    text = (folder / "routes.toml").read_text()
    assert old in text
    (folder / "routes.toml").write_text(text.replace(old, new))
