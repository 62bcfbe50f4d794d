"""A configuration with the targets that build their requests."""

from typing import Any

import pytest
from esb_plugins.adapters.soap.peers import WSDL
from support.wrong_plant import Plant

FILES = {"orders.wsdl": WSDL}
ORDER = '{"id": "4711", "name": "Vega", "pin": "x9"}'
ELEMENT = '<PlaceOrder xmlns="urn:orders">A-1</PlaceOrder>'
CONFIG = """
esb = 2
[bus]
hide = ["pin"]
[defaults]
owner = "it@example.org"
[target.mail]
smtp = "smtp://127.0.0.1:9"
from = "esb@example.org"
to = "sales@example.org"
subject = "Order {body.id}"
text = "Deer {body.name}, your code is C{body.pin}."
[target.erp]
soap = "orders.wsdl"
operation = "PlaceOrder"
id_header = "MessageID"
blocks = ['<Tenant xmlns="urn:t">north</Tenant>']
[route.mails]
from = { memory = "mails" }
keys = { order = "{body.id}" }
do = [{ read = "json" }]
to = ["mail"]
[route.orders]
from = { memory = "orders" }
to = ["erp"]
"""
CORRECTIONS = [
    pytest.param(("mails", ORDER, "mail", "Deer", "Dear"), id="mail"),
    pytest.param(("orders", ELEMENT, "erp", "north", "south"), id="soap", marks=pytest.mark.soak),
]


async def send(plant: Plant, route: str, body: str) -> str:
    accepted = await plant.harness.send(route, body)
    await plant.harness.advance(1)
    return accepted.id


async def read_sent(plant: Plant, uid: str, user: str = "paula") -> list[Any]:
    message = await plant.get(f"/messages/{uid}?body=1", user)
    return [delivery["sent"] for delivery in message["deliveries"]]
