"""A bus whose route ends each message with another reason of `own_sentences`."""

import json
from typing import Any

from support.own_sentences import REASONS

from esb.testing.harness import Harness

ROWS = [{"id": number, "why": number} for number in range(len(REASONS))]
SPLIT = '{ split = "body" },'


def config(route: str, steps: str = "", target: str = "") -> str:
    return f"""
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
{target}
[route.orders]
from = {{ memory = "orders" }}
do = [{{ read = "json" }}, {steps} {{ write = "json" }}]
{route}
"""


def cases(outcome: str) -> str:
    """Cases that end a message with the reason whose number it has."""
    ends = "".join(f"{{ when = 'body.why == {at}', {outcome} = {json.dumps(why)} }}," for at, why in enumerate(REASONS))
    return f'cases = [{ends} {{ otherwise = true, to = ["erp"] }}]'


async def send(bus: Harness, *bodies: Any) -> list[str]:
    uids = [(await bus.send("orders", json.dumps(body))).id for body in bodies]
    await bus.advance(1)
    return uids
