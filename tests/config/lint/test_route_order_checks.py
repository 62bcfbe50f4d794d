"""`esb check` says where a route ends an order, and where its own `order_by` cannot hold."""

import re
from datetime import date
from pathlib import Path

import pytest
from support.dry_runs import run_command
from support.small_configs import HEAD, found, lint_messages, loaded

from esb.config.loader import load
from esb.config.sections.waivers import apply_waivers
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

TARGETS = """[target.erp]
memory = "erp"
[target.any]
memory = "any"
[target.shop]
memory = "shop"
order_by = "{body.id}"
[target.put]
http = "PUT http://127.0.0.1:9/prices/{body.id}"
"""
KEY = 'order_by = "{body.id}"'
ENRICH = '{ enrich = "erp", with = "{body.id}", into = "body.found" }'
NEW_KEY = '{ set = { "body.id" = "body.sku" } }'
REPLY = '{ reply = "{body}" }'
CALL = ENRICH.replace("erp", "route:next")


def route(*steps: str, name: str = "r", keys: str = "", to: str = '"shop"', source: str = 'memory = "r"') -> str:
    origin, do = source if name == "r" else "route = true", ", ".join(('{ read = "json" }', *steps))
    return f"[route.{name}]\nfrom = {{ {origin} }}\n{keys}\ndo = [{do}]\nto = [{to}]\n"


def about_order(text: str) -> list[str]:
    lines = lint_messages(HEAD + TARGETS + text)
    return [line for line in lines if "W784" in line or "W785" in line or not line.startswith("warning")]


def kept_order(text: str, folder: Path) -> str | None:
    return load(write_config(folder, HEAD + TARGETS + text, {}), load_plugins()).routes["r"].order_by


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "step"),
    [
        (route(ENRICH), "enrich"),
        (route('{ ask = ["erp"], into = "local.x" }'), "ask"),
        (route('{ saga = [{ ask = "erp" }] }'), "saga"),
        (route(CALL) + route(REPLY, name="next", to=""), "enrich"),
        (route(to='"route:next"') + route(ENRICH, name="next"), "enrich"),
        (route(ENRICH, to='"route:next"') + route(name="next", keys=KEY), "enrich"),
        (route(to='"shop", "route:next"') + route(ENRICH, name="next", keys=KEY), "enrich"),
        (route(ENRICH, to='"put"'), "enrich"),
    ],
)
def test_a_route_keeps_the_key_of_its_target_past_a_step_that_waits(text: str, step: str, tmp_path: Path) -> None:
    assert (about_order(text), kept_order(text, tmp_path)) == ([], "{body.id}")
    assert kept_order(text.replace("[route.r]\n", '[route.r]\norder_by = "none"\n'), tmp_path) is None
    [line] = about_order(text.replace('{ read = "json" }', f'{{ read = "json" }}, {NEW_KEY}', 1))
    assert f'W784 route "r": a later message can overtake one that waits at {step}' in line


@pytest.mark.parametrize(
    "text",
    [route(), route(ENRICH, to='"any"'), route(to='"route:next"') + route(ENRICH, name="next", keys=KEY)],
)
def test_an_order_that_holds_or_is_not_asked_for_has_no_warning(text: str) -> None:
    assert about_order(text) == []


@pytest.mark.parametrize(
    ("step", "hint"),
    [
        (NEW_KEY, f"to [route.r]:\n  {KEY}  # one sequence for each record; name its key"),
        (f'{ENRICH}, {{ split = "body.items" }}', f'to its split, or "none" to [route.r]:\n  {KEY}'),
        ('{ resequence = "{body.n}", gap = "1m" }', f"and move what follows resequence there:\n  {KEY}"),
    ],
)
def test_the_line_names_only_fields_that_the_message_has_there(step: str, hint: str) -> None:
    [line] = about_order(route(step, ENRICH))
    assert hint in line


def test_a_loop_of_requests_ends_an_order() -> None:
    [line] = about_order(route(NEW_KEY, '{ loop = "erp", into = "local.x", while = "false", most = 2 }'))
    assert "can overtake one that waits at loop" in line


@pytest.mark.parametrize(
    ("source", "key"),
    [
        ('file = "in", order = "mtime"', "all"),
        (
            'sqs = "orders.fifo", region = "eu-west-1", endpoint = "http://127.0.0.1:9", access_key = "secret:k", secret_key = "secret:k"',
            "{source.group}",
        ),
        ('topic = "t"', "{source.key}"),
    ],
)
def test_a_route_keeps_the_key_of_its_source_and_asks_before_one_sequence(
    source: str, key: str, tmp_path: Path
) -> None:
    topic = '[secrets]\nk = "env:K"\n[topic.t]\npartition_by = "{header.id}"\n'
    text = topic + route(source=source, to='"any"')
    assert ["the order of its source ends at target any" in line for line in about_order(text)] == [True] * (
        key == "all"
    )
    assert kept_order(text, tmp_path) == (None if key == "all" else key)
    assert about_order(topic + route(source=source, to='"any"', keys=f'order_by = "{key}"')) == []
    assert about_order(topic + route(source=source)) == []


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        (
            route(to='"route:a"') + route(name="a", keys=KEY, to='"route:b"') + route(name="b", to='"route:a"'),
            "a -> b -> a",
        ),
        (route('{ resequence = "{body.n}", gap = "1m" }', keys=KEY), "resequence of route r waits for later messages"),
        (
            route('{ delay = "1m" }', to='"route:next"') + route(name="next", keys=KEY, to='"any"'),
            "delay has no effect",
        ),
    ],
)
def test_an_order_that_cannot_be_kept_is_refused(text: str, fault: str) -> None:
    assert any("E784" in line and fault in line for line in about_order(text))


def test_a_constant_key_is_refused() -> None:
    [line] = about_order(route(keys='order_by = "body.id"'))
    assert "E187" in line


@pytest.mark.parametrize(
    ("source", "key", "holds"),
    [
        ('http = "POST /in"', KEY, False),
        ('http = "POST /in", node = "one"', KEY, True),
        ('file = "in"', KEY, True),
        ('kafka = "127.0.0.1:9", topic = "t", group = "g"', KEY, False),
        ('kafka = "127.0.0.1:9", topic = "t", group = "g"', 'order_by = "{source.key}"', True),
    ],
)
def test_with_a_broker_the_order_needs_one_node_for_each_key(source: str, key: str, holds: bool) -> None:
    lines = about_order('[bus]\nhomes = false\nbroker = "amqp://127.0.0.1:9/"\n' + route(source=source, keys=key))
    assert ["only among the messages that one node has accepted" in line for line in lines] == [True] * (not holds)


SQL = '[target.{}]\nsql = "sqlite:shop.db"\n{}\n'
DELETE = '[target.gone]\nhttp = "DELETE http://127.0.0.1:9/prices/{body.sku}"\n'
DELETE_ROW = SQL.format("gone", 'statement = "DELETE FROM prices WHERE id = :id"')


@pytest.mark.parametrize(
    ("targets", "name"), [(DELETE, "put"), (SQL.format("row", 'table = "prices"\nupsert = "id"') + DELETE_ROW, "row")]
)
def test_two_targets_for_one_place_need_a_route_with_an_order(targets: str, name: str) -> None:
    both = f'"{name}", "gone"'
    two_routes = route(to=f'"{name}"', keys=KEY) + route(to='"gone"', keys=KEY).replace("route.r", "route.s")
    for routes in (route(NEW_KEY, to=both), two_routes.replace('memory = "r"', 'memory = "s"', 1)):
        [line] = about_order(targets + routes)
        assert f'W784 targets "{name}" and "gone" change one place' in line
    assert about_order(targets.replace("sku", "id") + route(to=both)) == []
    assert about_order(targets + route(to=both, keys=KEY)) == []
    assert about_order(targets + 'order_by = "none"\n' + route(to=both)) == []
    assert about_order(targets.replace("prices", "stock", 1) + route(to=both)) == []


def test_each_answer_for_two_routes_that_change_one_place_works() -> None:
    def two_routes(first: str, second: str, keys: str = "") -> str:
        other = route(to=second, keys=keys, source='memory = "s"').replace("route.r", "route.s")
        return DELETE + route(to=first, keys=keys) + other

    [line] = about_order(two_routes('"put"', '"gone"'))
    assert re.search(r'order_by = "none" +# to \[route.r\] and \[route.s\], if', line)
    assert re.search(r'order_by = "\{body.id\}" +# to one route that gets the messages of r and s', line)
    assert about_order(two_routes('"put"', '"gone"', 'order_by = "none"')) == []
    joined = route(name="next", keys=KEY, to='"put", "gone"')
    assert about_order(two_routes('"route:next"', '"route:next"') + joined) == []

    ordered = two_routes('"put"', '"gone"', KEY)
    [line] = about_order(ordered)
    assert 'order_by = "none"' not in line, "it would end the order that each route has"
    waiver = line[line.index("[[waive]]") : line.index("order_by")]
    text = HEAD + TARGETS + ordered + waiver
    result = apply_waivers(found(text), loaded(text), date(2027, 1, 1))
    assert [problem.code for problem in result.waived] == ["W784"]


def test_in_a_group_the_wait_for_once_ends_the_order_of_a_target_that_overwrites() -> None:
    text, broker = (
        route(to='"put"', keys='once = "{body.event}"'),
        '[bus]\nhomes = false\nbroker = "amqp://127.0.0.1:9/plant"\n',
    )
    assert about_order(text) == []
    [line] = about_order(broker + text)
    assert (
        'W784 route "r": a later message can overtake one that waits for the other nodes to check its once key' in line
    )


def test_the_sequence_of_files_is_not_meant_for_inserts_or_beside_an_ordered_target() -> None:
    source = 'file = "in", order = "mtime"'
    assert about_order(SQL.format("rows", 'table = "t"') + route(source=source, to='"rows"')) == []
    assert about_order(route(source=source, to='"shop", "any"')) == []


def test_a_relay_keeps_the_key_of_its_broker_past_a_step_that_waits(tmp_path: Path) -> None:
    target = '[target.out]\nkafka = "127.0.0.1:9"\ntopic = "out"\n'
    text = target + route(ENRICH, source='kafka = "127.0.0.1:9", topic = "t", group = "g"', to='"out"')
    assert about_order(text) == []
    assert "source.?key" in str(kept_order(text, tmp_path))


RESEQUENCE = '{ resequence = "{body.n}" }'


def test_a_target_behind_a_resequencer_must_say_whether_it_keeps_the_order(tmp_path: Path) -> None:
    file = write_config(tmp_path, HEAD + TARGETS + route(RESEQUENCE, to='"any", "shop"'), {})
    code, output = run_command("check", "-f", str(file))
    assert (code, output.count("W784")) == (2, 1)
    assert 'the order that resequence makes ends at target "any"' in output
    assert 'order_by = "all"' in output


@pytest.mark.parametrize("to", ['"shop"', '"put"', '"loose"'])
def test_a_resequencer_is_right_with_a_target_that_keeps_or_waives_the_order(to: str) -> None:
    loose = '[target.loose]\nmemory = "loose"\norder_by = "none"\n'
    assert about_order(loose + route(RESEQUENCE, to=to)) == []


TO_NEXT = route(RESEQUENCE, to='"route:next"')
BEHIND_FURTHER_ROUTES = {
    "one route": TO_NEXT + route(name="next", to='"any"'),
    "two routes": TO_NEXT + route(name="next", to='"route:last"') + route(name="last", to='"any"'),
    "a called route sorts": (
        route(to='"route:next"')
        + route(RESEQUENCE, name="next", to='"route:last"')
        + route(name="last", to='"any", "shop"')
    ),
    "two routes sort": TO_NEXT + route(RESEQUENCE, name="next", to='"any"'),
    "beside an ordered route": route(RESEQUENCE, to='"route:next", "any"') + route(name="next", keys=KEY, to='"any"'),
}


@pytest.mark.parametrize("text", BEHIND_FURTHER_ROUTES.values(), ids=BEHIND_FURTHER_ROUTES)
def test_the_order_of_a_resequencer_is_followed_through_further_routes(text: str) -> None:
    [line] = about_order(text)
    assert 'the order that resequence makes ends at target "any"' in line
    assert about_order(text.replace('"any"', '"shop"').replace('"shop", "shop"', '"shop"')) == []


def test_one_check_names_each_unordered_target_behind_a_resequencer() -> None:
    assert len(about_order(TO_NEXT + route(name="next", to='"any", "erp"'))) == 2


@pytest.mark.parametrize(
    "text",
    [
        TO_NEXT + route(name="next", keys=KEY, to='"any"'),
        TO_NEXT + route(name="next", keys='order_by = "none"', to='"any"'),
        TO_NEXT + route('{ tap = "any" }', name="next"),
        route(to='"any", "route:next"') + route(RESEQUENCE, name="next"),
    ],
    ids=["the route keeps the order", "the route waives it", "a copy", "a target before the step"],
)
def test_a_target_that_needs_no_order_of_its_own_behind_a_resequencer_is_right(text: str) -> None:
    assert about_order(text) == []


MAPS = """[map.copied]
id = 'string(body["Order No"]) + "-1"'
[map.computed]
id = 'body.a * 2'
"""


def traced_key(text: str) -> str | None:
    return loaded(HEAD + TARGETS + MAPS + text).target_orders["r"].key


@pytest.mark.parametrize(
    ("steps", "key"),
    [
        ((), "{body.id}"),
        ((NEW_KEY,), "{body.sku}"),
        (('{ set = { "local.n" = "body.no" } }', '{ set = { "body.id" = "local.n" } }'), "{body.no}"),
        (('{ map = "copied" }', '{ write = "json" }'), '{string(body["Order No"]) + "-1"}'),
    ],
)
def test_a_route_knows_the_key_of_a_held_message_through_steps_that_copy_it(steps: tuple[str, ...], key: str) -> None:
    assert (about_order(MAPS + route(*steps)), traced_key(route(*steps))) == ([], key)


@pytest.mark.parametrize(
    ("key", "edited", "is_kept"),
    [
        ("body.order.id", "body.order.status", True),
        ("body.PID.3.1", "body.PID.5.1", True),
        ("body.order.id", "body.order", False),
        ("body.PID.3", "body.PID.03.1", False),
        ("body.order.lines[0].sku", "body.order.lines[1].sku", False),
        ("body.order.size()", "body.order.status", False),
    ],
)
def test_an_edit_beside_a_nested_key_leaves_it_known(key: str, edited: str, is_kept: bool) -> None:
    target = f'[target.nested]\nmemory = "n"\norder_by = "{{{key}}}"\n'
    text = target + route(f'{{ set = {{ "{edited}" = "uuid()" }} }}', to='"nested"')
    assert (about_order(text) == []) is is_kept


@pytest.mark.parametrize(
    "text",
    [
        route('{ map = "computed" }', '{ write = "json" }'),
        route('{ set = { "body.id" = "body.sku" }, if = "has(body.sku)" }'),
        route('{ log = "{body.id}" }', to='"shop", "other"')
        + '[target.other]\nmemory = "o"\norder_by = "{body.sku}"\n',
    ],
    ids=["a calculation", "a condition", "two keys"],
)
def test_the_check_asks_where_a_held_message_has_no_key_and_each_answer_ends_it(text: str) -> None:
    [line] = about_order(MAPS + text)
    assert "a later message can overtake one that is held, in spite of the order of target shop" in line
    for answer in (*re.findall(r'order_by = "[^"]+"', line), 'when_stuck = "skip"'):
        assert about_order(MAPS + text.replace("[route.r]\n", f"[route.r]\n{answer}\n")) == []


BY_STREAM = '{ resequence = "{body.n}", key = "{body.stream}" }'
SUBSCRIBER = '[route.next]\nfrom = { topic = "t" }\nto = ["any"]\n'


def test_the_key_of_a_resequencer_is_the_default_of_its_targets_and_topics() -> None:
    text = route(BY_STREAM, to='"erp", "topic:t"') + SUBSCRIBER
    config = loaded(HEAD + TARGETS + text)
    assert about_order(text) == []
    assert (config.targets["erp"].order_by, config.topics["t"].partition_by) == ("{body.stream}", "{body.stream}")


@pytest.mark.parametrize(
    "text",
    [
        route(BY_STREAM, '{ remove = ["body.stream"] }', to='"any"'),
        route(BY_STREAM, to='"any"') + '[route.other]\nfrom = { memory = "o" }\nto = ["any"]\n',
        route(RESEQUENCE, to='"topic:t"') + SUBSCRIBER,
    ],
    ids=["the key is gone", "other messages", "one sequence through a topic"],
)
def test_the_check_asks_behind_a_resequencer_whose_key_is_not_known_at_the_target(text: str) -> None:
    [line] = about_order(text)
    assert 'the order that resequence makes ends at target "any"' in line
    answered = '[target.one]\nmemory = "one"\norder_by = "all"\n' + text.replace('["any"]', '["one"]')
    assert about_order(answered) == []


def test_a_wait_before_a_resequencer_ends_no_order() -> None:
    assert about_order(route(ENRICH, BY_STREAM, to='"any"')) == []
