"""One line, in a target or in `[defaults]`, says what follows a lost response."""

import pytest
from support.small_configs import registry

from esb.config.loader import load_with_warnings
from esb.testing.harness import write_config

CONFIG = """esb = 2
[defaults]
owner = "you@example.org"
{defaults}
[secrets]
login = "env:LOGIN"
[route.r]
from.memory = "r"
do = [{{ read = "json" }}]
to = ["t"]
[target.find]
http = "GET http://127.0.0.1:9001/orders/{{body.id}}"
[target.t]
{target}
"""
POST = 'http = "POST http://127.0.0.1:9001/orders"\n'
PUT = 'http = "PUT http://127.0.0.1:9001/orders/{body.id}"\n'
TCP = 'tcp = "127.0.0.1:9001"\n'
TABLE = 'sql = "sqlite:///shop.db"\ntable = "orders"\n'
UPLOAD = 'ftp = "ftp://esb@127.0.0.1:9001/in"\npassword = "secret:login"\n'
QUEUE = 'amqp = "amqp://127.0.0.1:9001"\nrouting_key = "orders"\n'
GROUP = f'any_of = ["a", "b"]\n[target.a]\n{POST}[target.b]\n{POST}'
PARK = "safe_to_repeat = false\n"
REPEAT = "safe_to_repeat = true\n"
KEY = 'id_header = "Idempotency-Key"\n'
ASK = 'ask_first = { target = "find", arrived = "reply.total > 0", not_arrived = "reply.total == 0" }\n'
AGAIN = 'retry = "again"\n[retry.again]\nunknown = { as = "transient" }\n'


def read(folder, target, defaults=""):
    """The target `t`, and the findings about repeats."""
    file = write_config(folder, CONFIG.format(defaults=defaults, target=target), {})
    config, warnings = load_with_warnings(file, registry(), {}, None)
    return config.targets["t"], [item for item in warnings if item.code in ("W302", "W850")]


@pytest.mark.parametrize(("target", "code"), [(POST, "W302"), (TCP, "W302"), (TABLE, "W302"), (UPLOAD, "W850")])
def test_each_offered_line_ends_the_finding(tmp_path, target, code):
    _, [finding] = read(tmp_path, target)
    lines = finding.hint.splitlines()[1:]
    assert finding.code == code
    assert len(lines) in (2, 3)
    assert [read(tmp_path, target + line)[1] for line in lines] == [[]] * len(lines)


@pytest.mark.parametrize(
    ("target", "defaults", "parks"),
    [
        (POST + PARK, "", True),
        (PUT + PARK, "", True),
        (POST + PARK, REPEAT + KEY, True),
        (POST + "only_reads = true\n" + PARK, "", False),
        (POST, PARK, True),
        (UPLOAD, PARK, True),
        (GROUP, PARK, True),
        (TCP, KEY + PARK, True),
        (POST, KEY + PARK, False),
        (POST, ASK + PARK, False),
        (POST, REPEAT, False),
        (PUT, PARK, False),
        (POST + KEY, PARK, False),
        (POST + REPEAT, PARK, False),
        (POST + AGAIN, PARK, False),
        (UPLOAD + "receipts = false", PARK, False),
        ('memory = "t"', PARK, False),
    ],
)
def test_a_default_parks_only_a_write_without_an_answer_of_its_own(tmp_path, target, defaults, parks):
    spec, findings = read(tmp_path, target, defaults)
    assert (spec.parks, findings) == ("all" if parks else "", [])


@pytest.mark.parametrize(("target", "takes"), [(POST, True), (PUT, False), (POST + PARK, False)])
def test_the_default_header_and_question_go_only_to_a_target_that_needs_them(tmp_path, target, takes):
    assert bool(read(tmp_path, target, KEY)[0].id_header) == takes
    assert bool(read(tmp_path, target, ASK)[0].ask_first) == takes


def test_a_default_header_is_no_answer_for_a_protocol_without_headers(tmp_path):
    assert [finding.code for finding in read(tmp_path, TCP, KEY)[1]] == ["W302"]


def test_only_its_own_header_answers_for_a_broker(tmp_path):
    assert [finding.code for finding in read(tmp_path, QUEUE, KEY)[1]] == ["W302"]
    assert read(tmp_path, QUEUE + KEY)[1] == []


def test_a_default_question_may_build_its_request(tmp_path):
    file = write_config(tmp_path, CONFIG.format(defaults=ASK[:-2] + ', with = { id = "body.id" } }', target=POST), {})
    file.write_text(
        file.read_text().replace('"GET http://127.0.0.1:9001/orders/{body.id}"', POST[7:] + "only_reads = true")
    )
    config, _ = load_with_warnings(file, registry(), {}, None)
    assert config.targets["t"].request_maps[0] in config.maps
