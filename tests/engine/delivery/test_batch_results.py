"""The `envelope` of a batch, and the result that each of its deliveries gets."""

import json
from xml.etree import ElementTree

import pytest
from support.message_outcomes import fate

from esb import Reply
from esb.config.loader import load_with_problems
from esb.engine.store.journeys import list_deliveries
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness, write_config

RECORDS = """envelope = '{"allOrNone":false,"note":"[...]","records":[...]}', results = 'reply'"""
BY_KEY = "results = 'reply', item_key = 'item.n', result_key = 'result.n', each = 'result.ok'"


def config_text(batch):
    return f"""
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
batch = {{ count = 3, {batch} }}
[route.r]
from = {{ memory = "in" }}
to = ["erp"]
"""


async def send_three(bus, response, status=200):
    """The state and the reason of each delivery, in the order of the messages."""
    bus.targets["erp"].answer(Reply(status=status, body=json.dumps(response).encode()))
    sent = [await bus.send("r", json.dumps({"n": number})) for number in range(3)]
    await bus.advance(600)
    rows = await bus.bus.store.query(list_deliveries)
    assert len(bus.targets["erp"].received) == 1
    return [next((row.state, row.reason) for row in rows if row.id.startswith(item.id)) for item in sent]


@pytest.mark.slow
async def test_the_bodies_stand_in_the_envelope_and_a_refusal_has_its_own_result():
    async with open_harness(config_text(f"{RECORDS}, each = 'result.ok'")) as bus:
        ends = await send_three(bus, [{"ok": True, "id": "first"}, {"ok": False, "why": "no name"}, {"ok": True}])
        sent = json.loads(bus.targets["erp"].received[0].body)
    assert sent == {"allOrNone": False, "note": "[...]", "records": [{"n": 0}, {"n": 1}, {"n": 2}]}
    assert [state for state, _ in ends] == ["delivered", "dead", "delivered"]
    assert "no name" in ends[1][1]
    assert "first" not in ends[1][1]


@pytest.mark.soak(ci_step=4)
@pytest.mark.slow
@pytest.mark.parametrize("batch", [RECORDS, f"{RECORDS}, each = 'result.ok'", "each = 'reply[i].ok'"])
@pytest.mark.parametrize("response", [[{"ok": True}] * 2, [{"ok": True}] * 4, [], {"ok": True}, None])
async def test_another_number_of_results_parks_the_batch(batch, response):
    async with open_harness(config_text(batch)) as bus:
        assert [state for state, _ in await send_three(bus, response)] == ["parked"] * 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("response", "states"),
    [
        ([{"n": "2", "ok": True}, {"n": 1.0, "ok": True}, {"n": 0, "ok": False}], "dead delivered delivered"),
        ([{"n": 2, "ok": True}, {"n": 9, "ok": True}, {"ok": True}], "dead dead delivered"),
        ([{"n": 0, "ok": True}, {"n": 0, "ok": False}, {"n": 1, "ok": True}], "dead delivered dead"),
    ],
)
async def test_results_are_found_by_their_keys(response, states):
    async with open_harness(config_text(BY_KEY)) as bus:
        assert [state for state, _ in await send_three(bus, response)] == states.split()


@pytest.mark.slow
async def test_xml_bodies_of_any_encoding_become_elements_of_the_root_and_others_are_left_out():
    declared = '<?xml version="1.0" encoding="{}"?>\n<Order>Müller</Order>'
    good = [declared.format(name).encode(name) for name in ("ISO-8859-1", "UTF-16")]
    good.append("<Order>Müller</Order>".encode("utf-8-sig"))
    async with open_harness(config_text("envelope = '<Orders>...</Orders>'")) as bus:
        for body in (*good, b"<Order/><Order/>", b"</Orders>", b"<!DOCTYPE Order><Order/>"):
            await bus.send("r", body)
        await bus.advance(10)
        (call,) = bus.targets["erp"].received
        assert [order.text for order in ElementTree.fromstring(call.body)] == ["Müller"] * 3
        assert len(await bus.bus.store.query(list_deliveries, state="dead")) == 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("batch", "text"),
    [
        ("""envelope = '{"records": []}'""", "0 places"),
        ("""envelope = '{"a": [...], "b": [...]}'""", "2 places"),
        ("envelope = '{records: [...]}'", "not JSON"),
        ("envelope = '<a>...</b>'", "not XML"),
        ("envelope = '<a>...</a>', as = 'lines'", "remove the key as"),
        ("each = 'result.ok'", "batch with results"),
        ("item_key = 'item.n'", "needs results"),
        ("results = 'reply', result_key = 'result.n'", "needs item_key"),
    ],
)
def test_the_check_refuses(tmp_path, batch, text):
    _, problems = load_with_problems(write_config(tmp_path, config_text(batch), {}), load_plugins(), {})
    assert text in " ".join(f"{problem.message} {problem.hint}" for problem in problems)


def test_a_saga_cannot_call_a_target_with_a_batch(tmp_path):
    text = config_text("results = 'reply'") + 'do = [{ saga = [{ ask = "erp" }] }]'
    _, problems = load_with_problems(write_config(tmp_path, text, {}), load_plugins(), {})
    assert "E640" in [problem.code for problem in problems]


ENRICH = """do = [{ read = "json" }, { enrich = "erp", with = "{body.n}", into = "body.found", miss = "error" }]
to = ["out"]
[target.out]
memory = "out"
"""
KEYS = "results = 'reply', item_key = 'item', result_key = 'result.n'"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("batch", "reply", "outcomes"),
    [
        ("results = 'reply'", ["a", None, "c"], ["a", "no result (no row was found)", "c"]),
        ("results = 'reply'", ["a", "c"], ["2 results"] * 3),
        ("results = 'reply'", ["a", "b", "c", "d"], ["4 results"] * 3),
        (KEYS, [{"n": "8"}], ["status 404", {"n": "8"}, "status 404"]),
        (KEYS, [{"n": 7}, {"n": "008"}], [{"n": 7}, "not sent", {"n": 7}]),
        (KEYS, Reply(body=b'[{"n": 7}]', further="its status is 206"), [{"n": 7}, "further page", {"n": 7}]),
        ("results = 'reply', item_key = 'item'", {"8": "b", "7": "a"}, ["a", "b", "a"]),
        (
            """results = 'reply', item_key = 'string(string(item) + ".10")'""",
            {"8.10": "b", "7.10": "a"},
            ["a", "b", "a"],
        ),
    ],
)
async def test_each_message_of_a_batched_enrich_gets_its_own_result_or_none(batch, reply, outcomes):
    async with open_harness(config_text(batch).replace('to = ["erp"]\n', ENRICH)) as bus:
        bus.targets["erp"].answer(reply if isinstance(reply, Reply) else Reply(body=json.dumps(reply).encode()))
        ids = []
        for at, number in enumerate((7, 8, 7)):
            ids.append((await bus.send("r", json.dumps({"at": at, "n": number}))).id)
            await bus.settled()
        found = {item["at"]: item["found"] for item in map(json.loads, bus.targets["out"].bodies)}
        assert [json.loads(call.body) for call in bus.targets["erp"].received] == [[7, 8, 7]]
        for at, outcome in enumerate(outcomes):
            state, reason = await fate(bus, ids[at])
            is_held = isinstance(outcome, str) and " " in outcome
            assert (state == "quarantined" and outcome in reason) if is_held else found[at] == outcome


@pytest.mark.slow
@pytest.mark.parametrize(
    ("batch", "response", "state"),
    [
        ("each = '!has(reply.errors)'", {"message": "bad"}, "parked"),
        ("each = '!has(reply.errors) || !has(reply.errors[i].code)'", {"message": "bad"}, "parked"),
        ("each = 'status == 400'", {}, "delivered"),
        ("each = '!has(reply[i].error)'", [{}] * 3, "delivered"),
        ("results = 'reply', each = '!has(result.error)'", [{"id": 1}] * 3, "delivered"),
    ],
)
async def test_each_decides_about_a_refusal_only_by_its_status_or_by_a_result_for_each_delivery(batch, response, state):
    async with open_harness(config_text(batch)) as bus:
        assert [state for state, _ in await send_three(bus, response, 400)] == [state] * 3
