"""A change names the state that stays at other systems, for each source and target."""

import pytest
from support.small_configs import HEAD, loaded, registry

from esb.config.tools.leftovers import describe_leftovers
from esb.features.cluster.rabbitmq.topology import Topology

SOURCES = {
    "amqp": 'amqp = "amqp://mq", queue = "one", declare = true, exchange = "ex", bindings = ["a.*", "b.*"]',
    "kafka": 'kafka = "a:9092,b:9092", topic = "t", group = "one"',
    "mqtt": 'mqtt = "mqtt://mq", topic = ["a/#", "b/#"], client_id = "one"',
    "stomp": 'stomp = "stomp://mq", topic = "t", subscription = "one"',
    "topic": 'topic = "a.*", bus = "shop", name = "one"',
}
WITHOUT_LEFTOVERS = {
    "source": {
        "as2", "eventbridge", "file", "ftp", "http", "imap", "memory", "mllp", "poll", "s3", "serial", "sftp", "smb", "smtp",
        "soap", "sql", "sqs", "tcp", "timer",
    },
    "target": {
        "amqp", "any_of", "as2", "counter", "eventbridge", "file", "ftp", "http", "kafka", "ldap", "memory", "mllp", "mqtt",
        "read_file", "reconcile", "run", "s3", "serial", "sftp", "smb", "smtp", "soap", "sql", "sqs", "stomp", "tcp",
    },
}  # fmt: skip
"""These leave only messages at their peer, or state that ends with the connection."""
GROUP = '[bus]\nname = "books"\nhomes = false\nbroker = "amqp://127.0.0.1:9/"\n'
NOTHING = 'memory = "in"'


def config(source, route="a", bus="", target="out"):
    return loaded(
        f'{HEAD}{bus}[target.{target}]\nfile = "out"\n[route.{route}]\nfrom = {{ {source} }}\nto = ["{target}"]\n'
    )


def changed(name, old, new, route="a"):
    bus = GROUP if name == "topic" else ""
    return describe_leftovers(config(SOURCES[name], bus=bus), config(SOURCES[name].replace(old, new), route, bus))


def test_each_source_and_target_is_tried_or_known_to_leave_nothing():
    for kind, tried in (("source", SOURCES.keys()), ("target", set())):
        assert {name for of, name in registry().components if of == kind} - tried == WITHOUT_LEFTOVERS[kind]


@pytest.mark.parametrize("name", SOURCES)
def test_a_removed_source_and_a_new_name_at_the_peer_are_named_but_a_renamed_route_is_not(name):
    [line] = changed(name, SOURCES[name], NOTHING)
    assert 'one"' in line
    assert "stays" in line
    assert changed(name, '"one"', '"two"') == [line]
    assert changed(name, "", "", route="b") == []


@pytest.mark.parametrize(
    ("name", "old", "new", "texts"),
    [
        ("amqp", ', "b.*"', "", ['stays bound to "ex" with "b.*"']),
        ("amqp", '"ex"', '"other"', ['"ex" with "a.*"', '"ex" with "b.*"']),
        ("amqp", "//mq", "//MQ:5672/%2F?heartbeat=5", []),
        ("amqp", "//mq", "//mq/shop", ['the queue "one"']),
        ("kafka", "a:9092,b:9092", "b:9092,a:9092", []),
        ("kafka", '"t"', '"u"', ['"t"']),
        ("mqtt", ', "b/#"', "", []),
        ("stomp", "//mq", "//alias", ["unless alias:61613 is the same system"]),
        ("topic", "a.*", "b.*", [f'"{Topology("books").subscription_queue("one")}" stays bound']),
        ("topic", "shop", "other", [Topology("shop").topic_exchange]),
    ],
)
def test_a_changed_option_names_only_the_state_that_it_drops(name, old, new, texts):
    for line, text in zip(changed(name, old, new), texts, strict=True):
        assert text in line


def test_a_filter_stays_when_its_source_loses_the_checkpoint():
    [line] = changed("mqtt", ', "b/#"', "", route="b")
    assert '"b/#"' in line


def test_the_queue_of_a_removed_target_stays_in_a_group():
    [line] = describe_leftovers(config(NOTHING, bus=GROUP), config(NOTHING, bus=GROUP, target="new"))
    assert Topology("books").target_queues("out").names[0] in line
