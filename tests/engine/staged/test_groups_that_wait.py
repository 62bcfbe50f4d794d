"""A message that completes its group while a schema registry is down keeps its place among the messages of its route."""

import json

import pytest
from support.message_outcomes import balanced
from support.registry_schemas import step
from support.scripted_registry import scripted_registry
from support.waiting import until

from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.lines]
from = { memory = "lines" }
do = [{ read = "json" }, { gather = "all", until = { when = "body.ends", max_age = "1d" }, whole = false }, WRITE]
to = "erp"
"""


async def test_a_later_message_does_not_join_the_group_that_a_waiting_one_completes() -> None:
    with scripted_registry() as registry:
        registry.add("a", "{}", "JSON")
        registry.failure = (500, b"")
        write = step("write", "json_schema", registry=registry.url, schema="maps/any.json", subject="a")
        async with open_harness(CONFIG.replace("WRITE", write), files={"maps/any.json": "{}"}) as bus:
            for number, ends in enumerate([False, True, False, True]):
                await bus.send("lines", json.dumps({"no": number, "ends": ends}))
            await bus.advance(10)
            registry.failure = None

            async def has_both() -> bool:
                await bus.advance(30)
                return len(bus.targets["erp"].bodies) == 2

            await until(has_both)
            groups = [[item["no"] for item in json.loads(body[5:])] for body in bus.targets["erp"].bodies]
            assert (sorted(groups), await balanced(bus)) == ([[0, 1], [2, 3]], True)


async def test_a_group_whose_time_has_come_waits_for_the_registry_without_an_error(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with scripted_registry() as registry:
        registry.add("a", "{}", "JSON")
        registry.failure = (500, b"")
        write = step("write", "json_schema", registry=registry.url, schema="maps/any.json", subject="a")
        text = CONFIG.replace("WRITE", write).replace('"1d"', '"1m"')
        async with open_harness(text, files={"maps/any.json": "{}"}) as bus:
            await bus.send("lines", json.dumps({"ends": False}))
            for _ in range(3):
                await bus.advance(70)
            assert registry.requests
            registry.failure = None

            async def is_delivered() -> bool:
                await bus.advance(30)
                return bool(bus.targets["erp"].bodies)

            await until(is_delivered)
            assert [json.loads(body[5:]) for body in bus.targets["erp"].bodies] == [[{"ends": False}]]
    assert [record.getMessage() for record in caplog.records if record.exc_info] == []
