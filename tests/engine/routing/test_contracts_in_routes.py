"""Contracts in a route: the outcome of a finding, and the contracts of targets (R20)."""

import json
import logging

import pytest

from esb.engine.store.outbox.engine_queries import message_state
from esb.errors import Invalid
from esb.testing.harness import Harness, open_harness

HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n'
ORDER = """
[field]
id = { type = "text", required = true }
note = { length = "..3", severity = "note" }
name = { length = "..3", severity = "warn", class = "pii" }
total = { range = "..100", severity = "quarantine" }
qty = { range = "1..", severity = "reject" }
"""
CHECKED = f"""{HEAD}
[target.erp]
memory = "erp"
[route.r]
from = {{ memory = "r" }}
do = [{{ read = "json" }}, {{ check = "order@1", bad = "dead" }}]
to = ["erp"]
"""


async def outcome(bus: Harness, body: object) -> tuple[str, str]:
    accepted = await bus.send("r", body if isinstance(body, str) else json.dumps(body))
    await bus.settled()
    state = await bus.bus.store.read(message_state, accepted.id)
    assert state is not None
    return state.state, state.reason


async def test_the_gravest_finding_decides_and_one_without_a_severity_is_what_the_step_says(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with open_harness(CHECKED, files={"contracts/order@1.toml": ORDER}) as bus:
        assert (await outcome(bus, {"id": "1", "note": "long"}))[0] == "done"
        assert "body.note" not in caplog.text
        with caplog.at_level(logging.WARNING):
            assert (await outcome(bus, {"id": "1", "note": "long", "name": "Ludwig"}))[0] == "done"
        assert "body.name: has 6 characters, which is more than 3; it is ***" in caplog.text
        assert (await outcome(bus, {"note": "long"}))[0] == "dead"
        state, reason = await outcome(bus, {"id": "1", "note": "long", "total": 101})
        assert (state, reason) == (
            "quarantined", "breaks contract order@1: body.total: is more than 100; it is 101 (and 1 more)"
        )  # fmt: skip
        with pytest.raises(Invalid) as refused:
            await bus.send("r", '{"total": 101, "qty": 0}')
        assert refused.value.status == 422
        assert [found.place for found in refused.value.errors] == ["body.qty", "body.total", "body.id"]


ACCEPTS = f"""{HEAD}
[target.erp]
memory = "erp"
accepts = "erp-order@3"
[target.log]
memory = "log"
[map.erp]
id = 'body.id'
total = 'body.total'
[route.r]
from = {{ memory = "r" }}
bad = "dead"
do = [{{ read = "json" }}, {{ map = "erp" }}, {{ write = "FORMAT" }}]
to = ["log", "erp"]
[route.as-it-came]
from = {{ memory = "as-it-came" }}
to = ["erp"]
"""
SENT = {"erp-order@3.json": '{"required": ["id"], "properties": {"total": {"type": "number", "maximum": 9}}}'}


async def test_a_message_that_a_target_does_not_accept_is_bad_data_and_goes_only_to_the_others() -> None:
    files = {f"contracts/{name}": text for name, text in SENT.items()}
    async with open_harness(ACCEPTS.replace("FORMAT", "json"), files=files) as bus:
        assert await outcome(bus, {"id": "1", "total": 9}) == ("done", "")
        state, reason = await outcome(bus, {"id": "1", "total": 10})
        assert state == "dead"
        assert "what goes to target erp breaks contract erp-order@3: body.total: is greater than" in reason
        assert [len(bus.targets[name].taken) for name in ("log", "erp")] == [2, 1]


async def test_a_targets_contract_looks_at_the_very_bytes_also_of_what_no_step_has_read() -> None:
    files = {f"contracts/{name}": text for name, text in SENT.items()}
    async with open_harness(ACCEPTS.replace("FORMAT", "json"), files=files) as bus:
        for body, state in (('{"id":  1}', "done"), ("{}", "quarantined"), ("no json", "quarantined")):
            accepted = await bus.send("as-it-came", body)
            await bus.settled()
            found = await bus.bus.store.read(message_state, accepted.id)
            assert found is not None and found.state == state
        assert bus.targets["erp"].bodies == [b'{"id":  1}']


async def test_a_target_that_takes_csv_accepts_it_by_a_field_list() -> None:
    files = {"contracts/erp-order@3.toml": '[field]\ntotal = { type = "decimal", range = "..9", required = true }'}
    async with open_harness(ACCEPTS.replace("FORMAT", "csv"), files=files) as bus:
        assert await outcome(bus, {"id": "1", "total": 9}) == ("done", "")
        assert "body.total: is more than 9" in (await outcome(bus, {"id": "1", "total": 10}))[1]


async def test_a_target_that_takes_a_binary_format_accepts_it_by_what_it_was_made_of() -> None:
    files = {f"contracts/{name}": text for name, text in SENT.items()}
    async with open_harness(ACCEPTS.replace("FORMAT", "msgpack"), files=files) as bus:
        assert await outcome(bus, {"id": "1", "total": 9}) == ("done", "")
        assert (await outcome(bus, {"id": "1", "total": 10}))[0] == "dead"


VERSIONS = f"""{HEAD}
[target.erp]
memory = "erp"
[map.order_1_to_2]
id = 'body.nr'
note = 'optional(body.note)'
[map.order_2_to_3]
id = 'body.id'
lines = '[body.id]'
[route.r]
from = {{ memory = "r" }}
do = [{{ read = "json" }}, {{ check = "order", bad = "reply 422" }}, {{ write = "json" }}]
to = ["erp"]
"""
KEPT = {
    "contracts/order.toml": """
[version.1]
sunset = 1970-01-02
upcast = "order_1_to_2"
[version.2]
upcast = "order_2_to_3"
""",
    "contracts/order@1.json": '{"required": ["nr"]}',
    "contracts/order@2.json": '{"required": ["id"], "not": {"required": ["lines"]}}',
    "contracts/order@3.json": '{"required": ["id", "lines"]}',
}


async def test_older_versions_are_taken_and_become_the_newest(caplog: pytest.LogCaptureFixture) -> None:
    files = {**KEPT, "contracts/order.toml": KEPT["contracts/order.toml"].replace("1970-01-02", "2999-12-31")}
    async with open_harness(VERSIONS, files=files) as bus:
        for body in ({"id": 3, "lines": []}, {"id": 2}, {"nr": 1}, {"nr": 1}):
            assert (await outcome(bus, body))[0] == "done"
        assert [json.loads(body) for body in bus.targets["erp"].bodies] == [
            {"id": 3, "lines": []}, {"id": 2, "lines": [2]}, {"id": 1, "lines": [1]}, {"id": 1, "lines": [1]}
        ]  # fmt: skip
        assert caplog.text.count("still sends order@1, which is accepted only until 2999-12-31") == 1
        with pytest.raises(Invalid, match=r"breaks contract order@2: body.id: is missing") as refused:
            await bus.send("r", "{}")
        assert refused.value.errors[0].place == "body.id"


async def test_a_version_is_refused_after_its_last_day() -> None:
    async with open_harness(VERSIONS, files=KEPT) as bus:
        with pytest.raises(Invalid, match=r"order@1 ended on 1970-01-02\. Send order@3"):
            await bus.send("r", '{"nr": 1}')
        assert (await outcome(bus, {"id": 2}))[0] == "done"
