"""`esb check` names a route whose target writes where its own source reads, for each adapter with two directions."""

import pytest
from support.small_configs import HEAD, lint_messages, registry

AWS = 'endpoint = "http://127.0.0.1:9", access_key = "secret:s", secret_key = "secret:s"'
SFTP = f'password = "secret:s", host_key = "SHA256:{"A" * 43}"'
CIRCLES = {
    "amqp": ('amqp = "amqp://mq", queue = "in"', 'amqp = "amqp://MQ:5672/", routing_key = "PLACE"'),
    "file": ('file = "./in/", match = "*.csv"', 'file = "PLACE", name = "{message.id}.csv"'),
    "ftp": ('ftp = "ftps://a@h/in", password = "secret:s"', 'ftp = "ftps://b@h/PLACE/", password = "secret:s"'),
    "http": ('http = "POST /in"', 'http = "POST http://localhost:8080/PLACE"'),
    "kafka": ("""kafka = "a:9092,b:9092", topic = 'in.a', group = "g\"""", 'kafka = "b:9092", topic = "PLACE.{message.id}"'),
    "mllp": ('mllp = "0.0.0.0:2575"', 'mllp = "HOST:2575"'),
    "mqtt": ('mqtt = "mqtt://h", topic = "$share/g/in/+/#", client_id = "c"', 'mqtt = "mqtt://h", topic = "PLACE/{message.id}"'),
    "s3": (f's3 = "s3://bucket/in", recursive = true, {AWS}', f's3 = "s3://bucket/PLACE/a", {AWS}'),
    "sftp": (f'sftp = "sftp://a@h/in", {SFTP}', f'sftp = "sftp://a@h/PLACE", {SFTP}'),
    "smb": ('smb = "smb://a@h/share/IN", password = "secret:s"', 'smb = "smb://a@h/share/PLACE", password = "secret:s"'),
    "smtp": ('smtp = "127.0.0.1:2525", recipients = ["a@b.org"]', 'smtp = "smtp://HOST:2525", from = "a@b.org", to = "a@b.org", subject = "s"'),
    "sql": ('sql = "sqlite:///a.db", table = "IN", growing = "at"', 'sql = "sqlite:///a.db", table = "PLACE", upsert = "id"'),
    "sqs": (f'sqs = "in", {AWS}', f'sqs = "PLACE", {AWS}'),
    "stomp": ('stomp = "stomp://h", queue = "in.>"', 'stomp = "stomp://h", queue = "PLACE.a.b"'),
    "tcp": ('tcp = "127.0.0.1:4001", frame = "stx-etx"', 'tcp = "HOST:4001", frame = "stx-etx"'),
}  # fmt: skip
WITHOUT_CIRCLE = {"as2", "eventbridge", "memory", "serial", "soap"}
"""Their source does not read the place of their target."""
BEGIN = f'{HEAD}[bus]\nhttp = "127.0.0.1:8080"\n[secrets]\ns = "env:S"\n'


def warnings(text):
    found = lint_messages(BEGIN + text)
    assert [line for line in found if not line.startswith("warning")] == []
    return [line for line in found if "W510" in line]


def test_every_adapter_with_two_directions_is_tried():
    components = registry().components
    both = {name for kind, name in components if kind == "source" and ("target", name) in components}
    assert both == CIRCLES.keys() | WITHOUT_CIRCLE


@pytest.mark.slow
@pytest.mark.parametrize("name", CIRCLES)
def test_a_circle_is_named_and_another_place_is_not(name):
    source, target = CIRCLES[name]
    text = f'[target]\nback = {{ {target} }}\n[route.a]\nfrom = {{ {source} }}\nto = ["back"]\n'
    assert len(warnings(text.replace("PLACE", "in").replace("HOST", "localhost"))) == 1
    assert warnings(text.replace("PLACE", "out").replace("HOST", "other")) == []


def test_a_circle_over_several_routes_is_named_but_a_chain_is_not():
    text = """[target]
one = { file = "one" }
two = { file = "LAST" }
either = { any_of = ["two", "spare"] }
spare = { file = "spare" }
[route]
a = { from = { file = "in" }, to = ["one"] }
b = { from = { file = "one" }, to = ["route:c"] }
c = { from = { route = true }, to = ["either"] }
"""
    assert "a -> target one -> b -> c -> a" in warnings(text.replace("LAST", "in"))[0]
    assert warnings(text.replace("LAST", "in/below")) == []


@pytest.mark.parametrize(
    ("source", "target"),
    [('file = "in/a/b"', 'file = "in/{message.id}/b"'), ('file = "in", recursive = true', 'file = "in/a/b"')],
)
def test_a_circle_is_named_when_a_pattern_begins_above_the_other_folder(source, target):
    text = f'[target]\nback = {{ {target} }}\n[route.a]\nfrom = {{ {source} }}\nto = ["back"]\n'
    assert len(warnings(text)) == 1


@pytest.mark.parametrize(
    ("source", "target"),
    [
        ('amqp = "amqp://h", queue = "in"', 'amqp = "amqp://h", routing_key = "{source.reply_to}"'),
        ('stomp = "stomp://h", queue = "in"', """stomp = "stomp://h", queue = '{source["reply_to"]}'"""),
        (
            'mqtt = "mqtt://h", topic = "in", client_id = "c"',
            'mqtt = "mqtt://h", subtopic = "{ source.response_topic }"',
        ),
    ],
)
def test_a_reply_to_the_caller_is_no_circle(source, target):
    assert warnings(f'[target]\nback = {{ {target} }}\n[route.a]\nfrom = {{ {source} }}\nto = ["back"]\n') == []
