"""Configurations and interchanges for the tests of control numbers and acknowledgements."""

import json
from collections.abc import Iterable
from typing import Any

from esb.admin.control_bus import ControlBus, create_control_bus
from esb.admin.monitoring.health import list_problems
from esb.testing.harness import Harness

HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n'
PAIR = "x12/ZZ:MILL/ZZ:SHOP"
MAP = """
[map.notice]
type = { text = "856" }
group.version = { text = "004010" }
interchange.sender = { text = "MILL" }
interchange.recipient = 'body.to'
interchange.date = 'now'
segments = '[["BSN", "00", body.id]]'
"""
WRITE = '[{ read = "json" }, { map = "notice" }, { write = "x12" }]'


def shipping(target: str = "", *, to: str = '["shop"]', do: str = WRITE, more: str = "", kind: str = "x12") -> str:
    """The route `out` sends to `shop`, which has the options `target`. The route `in` takes acknowledgements."""
    return f"""{HEAD}
[target.shop]
memory = "shop"
{target}
[target.acks]
reconcile = "{kind}"
[route.out]
from = {{ memory = "out" }}
do = {do}
to = {to}
[route.in]
from = {{ memory = "in" }}
to = ["acks"]
{MAP if "notice" in do else ""}
{more}
"""


def shipment(name: object = "S", to: str = "SHOP") -> str:
    return json.dumps({"id": str(name), "to": to})


async def ship(bus: Harness, *bodies: str | bytes, route: str = "out") -> list[str]:
    """Sends the bodies, waits until the bus is idle, and returns the ids of the messages."""
    ids = [(await bus.send(route, body)).id for body in bodies or (shipment(),)]
    await bus.settled()
    return ids


def isa13(bodies: Iterable[bytes]) -> list[int]:
    return [int(body.split(b"*")[13]) for body in bodies]


def x12(*segments: str, sender: str = "SHOP", recipient: str = "MILL", number: int = 900) -> str:
    """An interchange around these segments."""
    groups = sum(segment.startswith("GS*") for segment in segments)
    head = f"ISA*00*{'':10}*00*{'':10}*ZZ*{sender:15}*ZZ*{recipient:15}*260301*0930*U*00401*{number:09}*0*P*:"
    return "".join(f"{segment}~" for segment in (head, *segments, f"IEA*{groups}*{number:09}"))


def group(code: str, number: object, kind: str, *content: str) -> list[str]:
    """A group with one message."""
    message = [f"ST*{kind}*0001", *content, f"SE*{len(content) + 2}*0001"]
    return [f"GS*{code}*APP1*APP2*20260301*0930*{number}*X*004010", *message, f"GE*1*{number}"]


def functional_ack(answered: object, *content: str, code: str = "SH", kind: str = "997", **head: Any) -> str:
    """A 997 for the group with the number `answered`. Without `content` it accepts."""
    return x12(*group("FA", 900, kind, f"AK1*{code}*{answered}", *(content or ("AK9*A*1*1*1",))), **head)


def control(bus: Harness) -> ControlBus:
    return create_control_bus(bus.bus)


async def problems(bus: Harness) -> list[str]:
    """The problems of counters and acknowledgements in the status, each as its title and reason."""
    return [f"{item['title']}: {item['reason']}" for item in await list_problems(control(bus)) if "title" in item]
