"""A key or a template that reads a field of one message is refused for a body of several."""

import pytest
from support import held_items
from support.mllp_peers import bus_at, line_to, message
from support.ports import free_port
from support.shapes import hl7

from esb.engine.store.outbox.engine_queries import message_state
from esb.testing.harness import open_harness

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.lab]
memory = "lab"
{target}
[route.adt]
from = {{ memory = "in" }}
do = [{{ read = "hl7" }}{steps}]
bad = "quarantine"
{route}
to = ["lab"]
"""
PATIENT = "\"{default(body.PID.3.1, 'none')}\""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("part", "text"),
    [
        ("route", f"once = {PATIENT}"),
        ("route", f"keys = {{ patient = {PATIENT} }}"),
        ("target", f"order_by = {PATIENT}"),
        ("steps", f", {{ log = {PATIENT}, level = 'error' }}"),
    ],
)
async def test_a_batch_is_held_with_the_split_to_write(part: str, text: str) -> None:
    async with open_harness(CONFIG.format(**{"target": "", "route": "", "steps": "", part: text})) as bus:
        _, two = [await bus.send("adt", hl7("PID|1||7") * count) for count in (1, 2)]
        await bus.settled()
        status = await bus.bus.store.read(message_state, two.id)
        assert (len(bus.targets["lab"].bodies), status.state) == (1, "quarantined")
        assert 'split = "body.messages"' in status.reason


async def test_a_frame_of_two_messages_is_held_and_not_dropped() -> None:
    port, steps = free_port(), """{ read = "hl7" }, { keep = 'has(body.PID)', reason = "no patient" }"""
    async with bus_at(port, steps=steps) as bus, line_to(port) as line:
        answer = await line.ask(message("1") + message("2"))
        [held] = await held_items.found(bus.bus.store, "quarantine")
        assert (answer["MSA.1"], "meant for one message" in held.reason) == ("AA", True)
