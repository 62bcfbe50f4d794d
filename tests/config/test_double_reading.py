"""A source whose target must never get a repeat has a home or a warning, and no node's queue stays unread in silence."""

from pathlib import Path

import pytest
from msgspec.structs import replace
from support.small_configs import find_problems, lint_messages, loaded, registry, written

from esb.config.route_groups import find_home_groups, is_read_at_home

HEAD = """esb = 2
bus = { broker = "amqp://mq/plant", homes = true }
defaults = { owner = "tests@example.org" }
secrets.login = "env:LOGIN"
retry.careful.unknown = { as = "park" }
target.erp = { memory = "erp", retry = "careful" }
target.log = { memory = "log" }
target.spare = { memory = "spare" }
target.find = { memory = "find", only_reads = true }
"""
TIMER = 'every = "1h"'
LOGIN = 'user = "esb", password = "secret:login"'
FETCHING = [
    TIMER,
    'sql = "sqlite:///shop.db", table = "orders", growing = "id"',
    'sql = "sqlite:///shop.db", query = "SELECT * FROM orders", export = { cron = "0 2 * * *" }',
    'poll = "GET https://shop.example.org/orders", every = "1h"',
    's3 = "s3://shop/in/", region = "eu-central-1", access_key = "secret:login", secret_key = "secret:login"',
    f'sftp = "sftp://esb@files.example.org/in", password = "secret:login", host_key = "SHA256:{"A" * 43}"',
    'ftp = "ftps://esb@files.example.org/in", password = "secret:login"',
    f'smb = "smb://files.example.org/share/in", {LOGIN}',
    f'imap = "imaps://mail.example.org", {LOGIN}',
    'mqtt = "mqtt://mq", topic = "orders", client_id = "esb"',
]
NEXT = '\nroute.next = { from = { route = true }, to = ["erp"] }'
WAYS = {
    "policy of the route": ('to = ["log"], retry = "careful"', ""),
    "case": ('cases = [{ otherwise = true, to = ["erp"] }]', ""),
    "copy": ('do = [{ tap = "erp" }], to = ["log"]', ""),
    "request": ('do = [{ enrich = "erp", with = "", into = "local.x" }], to = ["log"]', ""),
    "route": ('to = ["route:next"]', NEXT),
    "topic": ('to = ["topic:t"]', NEXT.replace("route = true", 'topic = "t"')),
    "dead letter": ('to = ["t"]', 'target.t = { memory = "t", dead_letters = "route:next" }' + NEXT),
    "response": ('to = [{ target = "log", response = "route:next" }]', NEXT),
    "group": ('to = ["t"]', 'target.t = { any_of = ["log", "spare"] }'),
    "member": ('to = ["t"]', 'target.t = { any_of = ["log", "erp"], share_ids = true }'),
    "question": (
        'to = ["t"]',
        'target.t = { memory = "t", ask_first = { target = "find", arrived = "reply.n > 0", not_arrived = "reply.n == 0" } }',
    ),
}
QUEUES = {
    "amqp": 'amqp = "amqp://HOST", queue = "orders"',
    "stomp": 'stomp = "stomp://HOST", queue = "orders"',
    "kafka": 'kafka = "HOST:9092", topic = "orders", group = "esb"',
}


def text_of(source: str = TIMER, keys: str = 'to = ["erp"]', more: str = "") -> str:
    return f"{HEAD}route.orders = {{ from = {{ {source} }}, {keys} }}\n{more}\n"


def outcome(text: str) -> set[str]:
    codes = {line.split()[2] for line in lint_messages(text)} & {"W332", "W333"}
    return codes | ({"home"} if "orders" in find_home_groups(loaded(text)) else set())


def test_each_source_of_one_node_is_tried() -> None:
    sources = [it for (kind, _), it in registry().components.items() if kind == "source"]
    tried = {source.split()[0].replace("every", "timer") for source in FETCHING}
    assert {it.name for it in sources if it.placement == "one node"} == tried | {"file", "serial"}


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [*map(text_of, FETCHING), *(text_of(TIMER, *way) for way in WAYS.values())],
    ids=[*(source.split()[0] for source in FETCHING), *WAYS],
)
def test_each_source_and_each_way_gets_a_home_or_a_warning(text: str) -> None:
    assert outcome(text) == {"home"}
    assert is_read_at_home(loaded(text).routes["orders"].sources[0])
    assert outcome(text.replace("homes = true", "homes = false")) == {"W332"}


def test_a_source_of_a_plugin_need_not_declare_that_it_reads_again() -> None:
    config = loaded(text_of('memory = "till", placement = "one node"'))
    assert not find_home_groups(config)
    route = config.routes["orders"]
    source = replace(route.sources[0], component=replace(route.sources[0].component, trusted=False))
    assert "orders" in find_home_groups(replace(config, routes={"orders": replace(route, sources=(source,))}))


HARMLESS = {
    "one box": text_of().replace('broker = "amqp://mq/plant", ', ""),
    "one node": text_of(f'{TIMER}, node = "one"'),
    "listener": text_of('http = "POST /orders"'),
    "locked folder": text_of('file = "in"'),
    "queue": text_of(QUEUES["amqp"]),
    "plain target": text_of(keys='to = ["log"]'),
    "lookup": text_of(keys=WAYS["request"][0].replace("with =", "only_reads = true, with =")),
}


@pytest.mark.parametrize("name", HARMLESS)
def test_other_sources_keep_their_failover_and_get_no_warning(name: str) -> None:
    assert not outcome(HARMLESS[name])


@pytest.mark.slow
@pytest.mark.parametrize("name", QUEUES)
def test_a_local_queue_with_one_reader_gets_a_warning(name: str) -> None:
    ordered = 'to = ["log"], order_by = "all"'
    local = QUEUES[name].replace("HOST", "localhost")
    text = text_of(local, ordered)
    assert "W333" in outcome(text)
    assert ("W333" in outcome(text.replace(", homes = true", ""))) is (name != "kafka")
    assert ("W333" in outcome(text.replace("//mq/", "//mq,127.0.0.1:5672/"))) is (name != "amqp")
    assert "W333" not in outcome(text_of(local))
    for source in (QUEUES[name], f'{local}, placement = "every node"', f'{local}, node = "one"'):
        assert "W333" not in outcome(text_of(source, ordered))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "overlay", "warns"),
    [
        ("amqp", 'route.orders.from.queue = "orders-two"', True),
        ("stomp", 'route.orders.from.stomp = "stomp://two"', True),
        ("kafka", 'route.orders.from.topic = "orders-two"', True),
        ("amqp", 'route.orders.from.queue = "orders-two"\nbus.data = "two"', True),
        ("amqp", 'route.orders.from.queue = "trial"\nbus.broker = "amqp://mq/trial"', False),
        ("amqp", 'route.orders.from.queue = "trial"\nbus.name = "trial"', False),
        ("amqp", 'route.orders.from = { queue = "orders-two", placement = "every node" }', False),
        ("amqp", "route.orders.from.prefetch = 5", False),
    ],
)
def test_an_environment_with_another_queue_in_the_same_group_gets_a_warning(
    name: str, overlay: str, warns: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ESB_ENV", "two")
    file = written(tmp_path, text_of(QUEUES[name], 'to = ["log"], order_by = "all"'), **{"routes.two": overlay})
    problems = find_problems(file, registry())
    assert not [problem for problem in problems if problem.severity == "error"]
    assert any(problem.code == "W333" for problem in problems) == warns
