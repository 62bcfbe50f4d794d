"""The dead letters of a target are copied to another target or a route, once, and stay dead letters."""

import json

import pytest
from support.message_outcomes import balanced, fate
from support.small_configs import HEAD, lint_messages

from esb.testing.harness import open_harness

CONFIG = f"""{HEAD}[target.erp]
memory = "erp"
dead_letters = "failed"
[target.failed]
memory = "failed"
[route.orders]
from = {{ memory = "in" }}
to = ["erp"]
"""
BY_ROUTE = (
    CONFIG.replace('dead_letters = "failed"', 'dead_letters = "route:explain"')
    + """[route.explain]
from = { route = true }
do = [{ read = "json" }, { set = { "body.why" = "source.reason", "body.at" = "source.target" } }, { write = "json" }]
to = ["failed"]
"""
)


@pytest.mark.slow
@pytest.mark.parametrize("size", [10, 300_000])
async def test_only_a_dead_letter_is_copied_and_it_stays(size):
    body = json.dumps({"id": "x" * size})
    async with open_harness(CONFIG) as bus:
        bus.targets["erp"].answer("422")
        dead = (await bus.send("orders", body, headers={"tenant": "a"})).id
        await bus.settled()
        await bus.send("orders", '{"id": "good"}')
        await bus.settled()
        (copy,) = bus.targets["failed"].taken
        assert (copy.body, copy.headers["tenant"]) == (body.encode(), "a")
        assert (await fate(bus, dead))[0] == "dead"
        assert await balanced(bus)


async def test_a_route_reads_the_cause():
    async with open_harness(BY_ROUTE) as bus:
        bus.targets["erp"].answer("422")
        await bus.send("orders", '{"id": "A"}')
        await bus.settled()
        (copy,) = map(json.loads, bus.targets["failed"].bodies)
        assert (copy["id"], copy["at"]) == ("A", "erp") and "422" in copy["why"]


async def test_two_targets_that_copy_to_each_other_come_to_an_end():
    async with open_harness(CONFIG.replace('memory = "failed"', 'memory = "failed"\ndead_letters = "erp"')) as bus:
        bus.targets["erp"].answer(*["422"] * 40)
        bus.targets["failed"].answer(*["422"] * 40)
        await bus.send("orders", "{}")
        await bus.settled()
        assert len(bus.targets["erp"].received) + len(bus.targets["failed"].received) == 17


@pytest.mark.parametrize("config", [CONFIG, BY_ROUTE])
def test_the_check_has_nothing_to_say(config):
    assert lint_messages(config, whole=True) == []


@pytest.mark.parametrize(
    ("value", "code"),
    [
        ('"erp"', "E501"),
        ("7", "E501"),
        ("{ original = true }", "E501"),
        ('{ to = "route:none" }', "E212"),
        ('{ to = "failed", orignal = true }', "orignal"),
        ('"none"', "E206"),
        ('"route:none"', "E212"),
        ('"route:orders"', "E183"),
    ],
)
def test_a_wrong_recipient_is_refused(value, code):
    config = CONFIG.replace('dead_letters = "failed"', f"dead_letters = {value}")
    assert code in str(lint_messages(config))


def test_the_check_names_the_place_for_a_read_of_the_copy():
    config = CONFIG.replace('memory = "failed"', 'file = "failed"\nname = "{body.id}.json"\nSTEPS')
    (message,) = lint_messages(config.replace("STEPS", ""))
    assert message.endswith("to do of [target.failed]")
    assert lint_messages(config.replace("STEPS", 'do = [{ read = "json" }]')) == []
