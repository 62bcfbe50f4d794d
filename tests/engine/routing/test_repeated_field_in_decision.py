"""A decision table refuses a repeated HL7 field only when a repetition would choose other rules."""

import pytest
from support.shapes import hl7

from esb.engine.store.outbox.engine_queries import message_state
from esb.testing.harness import open_harness

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.lab]
memory = "lab"
[decision.urgency]
csv = "urgency.csv"
when = { flag = 'body.OBX.8' }
[route.results]
from = { memory = "in" }
do = [{ read = "hl7" }, { decide = "urgency", into = "body.made" }, { write = "json" }]
to = ["lab"]
"""


@pytest.mark.slow
@pytest.mark.parametrize(("flags", "urgency"), [("HH", b'"now"'), ("N~A", b'"later"'), ("A~HH", None)])
async def test_repetitions_that_no_rule_names_get_the_general_rule(flags: str, urgency: bytes | None) -> None:
    async with open_harness(CONFIG, files={"lookups/urgency.csv": "flag,urgency\nHH,now\n,later\n"}) as bus:
        sent = await bus.send("results", hl7(f"OBX|1|||||||{flags}"))
        await bus.settled()
        if urgency is None:
            assert "has 2 repetitions" in (await bus.bus.store.read(message_state, sent.id)).reason
        else:
            assert [urgency in body for body in bus.targets["lab"].bodies] == [True]
