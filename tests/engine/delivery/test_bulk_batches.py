"""`as = "bulk"`: each item of a request to `_bulk` has its own outcome, and none is stored twice."""

import json

import pytest

from esb import MaybeSent, Rejected, Reply, Unavailable
from esb.config.loader import load_with_problems
from esb.engine.store.journeys import list_deliveries
from esb.message.bodies.bulk_items import bulk_error, bulk_lines
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness, write_config

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.logs]
memory = "logs"
batch = { count = 3, as = "bulk" }
[route.r]
from = { memory = "in" }
to = ["logs"]
"""
MAPPING = {"type": "mapper_parsing_exception", "reason": "failed to parse", "caused_by": {"reason": "no number"}}


def items(*found):
    return Reply(body=json.dumps({"errors": True, "items": [{"create": item} for item in found]}).encode())


async def send_three(bus):
    """The state and the reason of each delivery, and the lines of each request."""
    sent = [await bus.send("r", json.dumps({"n": number}, indent=2)) for number in range(3)]
    await bus.advance(600)
    rows = await bus.bus.store.query(list_deliveries)
    ends = [next((row.state, row.reason) for row in rows if row.id.startswith(item.id)) for item in sent]
    return ends, [[json.loads(line) for line in call.body.splitlines()] for call in bus.targets["logs"].received]


@pytest.mark.slow
@pytest.mark.parametrize("busy", [429, 500])
async def test_only_the_busy_item_is_sent_again_and_the_refused_one_has_the_words_of_the_platform(busy):
    async with open_harness(CONFIG) as bus:
        bus.targets["logs"].answer(items({"status": 201}, {"status": busy}, {"status": 400, "error": MAPPING}))
        bus.targets["logs"].answer(items({"status": 201}))
        ends, (first, second) = await send_three(bus)
    assert [state for state, _ in ends] == ["delivered", "delivered", "dead"]
    assert "mapper_parsing_exception: failed to parse; no number" in ends[2][1]
    assert first[1::2] == [{"n": 0}, {"n": 1}, {"n": 2}]
    assert len({line["create"]["_id"] for line in first[::2]}) == 3
    assert second == first[2:4]


@pytest.mark.slow
async def test_a_repeat_has_the_same_ids_and_a_response_without_items_delivers_nothing():
    async with open_harness(CONFIG) as bus:
        bus.targets["logs"].answer(MaybeSent("cut"))
        bus.targets["logs"].answer(Reply(body=b'{"errors": true}'))
        ends, (first, second) = await send_three(bus)
    assert first == second
    assert [state for state, _ in ends] == ["parked"] * 3


@pytest.mark.parametrize(
    ("item", "outcome"),
    [
        ({"status": 200, "result": "updated"}, None),
        ({"status": 409, "_id": "ours", "error": {"type": "version_conflict_engine_exception"}}, None),
        ({"status": 409, "_id": "A-1", "error": {"type": "version_conflict_engine_exception"}}, Rejected),
        ({"status": 404, "result": "not_found"}, None),
        ({"status": 404, "error": {"type": "index_not_found_exception"}}, Rejected),
        ({"status": 403, "error": {"type": "security_exception"}}, Rejected),
        ({"status": 429, "error": {"type": "es_rejected_execution_exception"}}, Unavailable),
        ({"status": 503, "error": "EsRejectedExecutionException[rejected execution]"}, Unavailable),
        ({"status": 500}, Unavailable),
        ({"_id": "ours"}, Rejected),
        (None, Rejected),
    ],
)
def test_the_status_of_an_item_decides(item, outcome):
    error = bulk_error("ours", {"create": item})
    assert (error and type(error)) is outcome


@pytest.mark.parametrize(
    ("body", "lines"),
    [
        (b'{\n"a": 1.10, "b": "x\\ny"}', b'{"create":{"_id":"ours"}}\n{"a":1.10,"b":"x\\ny"}\n'),
        (b'[{"create": {"_index": "a"}},\n{"a": 1.10}]', b'{"create":{"_id":"ours","_index":"a"}}\n{"a":1.10}\n'),
        (b'[{"index": {"_id": "A-1"}}, {}]', b'{"index":{"_id":"A-1"}}\n{}\n'),
        (b'[{"update": {"_id": "A-1"}}, {"doc": {"a": 1}}]', b'{"update":{"_id":"A-1"}}\n{"doc":{"a":1}}\n'),
        (b'[{"delete": {"_id": "A-1"}}]', b'{"delete":{"_id":"A-1"}}\n'),
    ],
)
def test_each_action_and_document_is_one_line_with_its_end(body, lines):
    assert bulk_lines("ours", body) == lines


@pytest.mark.parametrize(
    "body",
    [b"", b"7", b"[]", b"{}\n{}", b'[{"a": 1}, {}]', b'[{"index": {}}]', b'[{"delete": {}}]', b'[{"update": {}}, {}]'],
)
def test_a_body_that_would_shift_the_lines_of_the_others_is_refused(body):
    with pytest.raises(Rejected):
        bulk_lines("ours", body)


def test_an_update_with_a_script_is_refused_because_a_repeat_would_run_it_again():
    with pytest.raises(Rejected, match="script"):
        bulk_lines("ours", b'[{"update": {"_id": "A-1"}}, {"script": "ctx._source.n += 1"}]')


@pytest.mark.parametrize(
    ("more", "codes"), [("", []), (", each = 'true'", ["E112"]), (", results = 'reply'", ["E112"])]
)
def test_bulk_needs_no_other_key_and_no_waiver(tmp_path, more, codes):
    text = CONFIG.replace('memory = "logs"', 'http = "POST http://127.0.0.1:9/a/_bulk"')
    _, problems = load_with_problems(
        write_config(tmp_path, text.replace('"bulk"', f'"bulk"{more}'), {}), load_plugins(), {}
    )
    assert [problem.code for problem in problems] == codes


@pytest.mark.slow
async def test_a_step_gives_a_document_its_own_action():
    step = """{ set = { body = '[{"index": {"_index": "articles", "_id": body.sku}}, body]' } }"""
    async with open_harness(f'{CONFIG}do = [{{ read = "json" }}, {step}]') as bus:
        await bus.send("r", '{"sku": "A-1"}')
        await bus.advance(10)
        assert bus.targets["logs"].bodies == [b'{"index":{"_id":"A-1","_index":"articles"}}\n{"sku":"A-1"}\n']
