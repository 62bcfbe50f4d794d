"""`esb check` warns of a body or a field that is built for a request, and is never sent."""

from pathlib import Path

import pytest

from esb.config.loader import load_with_problems
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

CONFIG = """esb = 2
defaults = { owner = "tests@example.org", unmatched = "park" }
map.m = { a = 'body.x', b = 'body.y' }
map.only_a = { c = 'body.a' }
target.all = { http = "POST http://127.0.0.1:1/" }
target.get = { http = "GET http://127.0.0.1:1/{body.a}" }
target.spare = { http = "GET http://127.0.0.1:2/{body.a}" }
target.t = { TARGET }
[route.r]
from = { memory = "in" }
do = [{ read = "json" }, STEPS]
"""
FIXED = 'http = "DELETE http://127.0.0.1:1/items"'
BY_A = 'http = "GET http://127.0.0.1:1/{body.a}"'
QUERY = 'sql = "sqlite:///x.db", statement = "SELECT 1 FROM t WHERE a = :a"'
MAIL = 'smtp = "smtp://127.0.0.1:1", from = "a@example.org", to = "b@example.org", subject = "s", text = "{body.a}"'
BOTH = "{ a = 'body.x', b = 'body.y' }"
WRITE = '{ write = "json" }'
MAP = '{ map = "m" }, ' + WRITE
TO = 'to = ["t"]'


def unsent(folder: Path, target: str, steps: str, rest: str = 'to = ["all"]') -> str:
    """The subjects of the warnings."""
    text = CONFIG.replace("TARGET", target).replace("STEPS", steps) + rest
    _, problems = load_with_problems(write_config(folder, text, {}), load_plugins(), {})
    assert not [item for item in problems if item.severity == "error"]
    messages = [item.message for item in problems if item.code == "W822"]
    return "; ".join(message.partition("never sends ")[2].partition(" to ")[0] for message in messages)


@pytest.mark.parametrize(
    ("target", "content", "expected"),
    [
        (BY_A, BOTH, "body.b"),
        (BY_A, '{ map = "m" }', "body.b"),
        (BY_A, "\"{ {'a': 1, 'b': 2} }\"", "body.b"),
        (BY_A + ', headers = { B = "{body.b}" }', BOTH, ""),
        (BY_A.replace("body.a", "toJson(body)"), BOTH, ""),
        (BY_A.replace("GET", "POST"), BOTH, ""),
        (BY_A.replace("body.a", "header.a"), '"{header.a}"', ""),
        (FIXED, '"{body.x}"', "this body"),
        (BY_A, '{ a = "1" }, items = "body.rows", page = "body.page", first = 1', "body.page"),
        (BY_A, '{}, items = "body.rows", page = "body.a", first = 1', ""),
        (FIXED, "{}", ""),
        (FIXED, '""', ""),
        (FIXED.replace("DELETE", "POST") + f', do = [{{ map = "only_a" }}, {WRITE}]', BOTH, "body.b"),
        (QUERY, BOTH, "body.b"),
        (QUERY, '"{body.x}"', ""),
        (QUERY.replace(":a", "1"), '"{body.x}"', "this body"),
        (QUERY + ', ignore = ["b"]', BOTH, ""),
        ('read_file = "terms", name = "{body.a}.txt"', BOTH, "body.b"),
        ('ldap = "ldap://127.0.0.1:1", base = "dc=x", filter = "(cn={body.a})", attributes = ["cn"]', BOTH, "body.b"),
        ('any_of = ["get", "spare"]', BOTH, "body.b"),
        ('any_of = ["get", "all"]', BOTH, ""),
    ],
)
def test_the_content_of_a_request_must_be_sent(target: str, content: str, expected: str, tmp_path: Path) -> None:
    assert unsent(tmp_path, target, f'{{ enrich = "t", with = {content}, into = "local.r" }}') == expected


@pytest.mark.parametrize(
    ("step", "expected"),
    [
        ('ask = "t", WITH', "body.b"),
        ('ask = ["t", "all"], into = "local.r", WITH', ""),
        ('loop = "t", while = "true", most = 2, into = "local.r", WITH', "body.b"),
        ('saga = [{ ask = "all", undo = "t", WITH }]', ""),
        ('saga = [{ ask = "all", undo = { ask = "t", WITH } }]', "body.b"),
    ],
)
def test_each_step_with_requests_is_checked(step: str, expected: str, tmp_path: Path) -> None:
    assert unsent(tmp_path, BY_A, f"{{ {step} }}".replace("WITH", f"with = {BOTH}")) == expected


@pytest.mark.parametrize(
    ("target", "steps", "rest", "expected"),
    [
        (FIXED, MAP, TO, "body.a, body.b"),
        (FIXED, WRITE, TO, "this body"),
        (FIXED, "", TO, ""),
        (FIXED, '{ template = "text", text = "id={body.x}" }', TO, "this body"),
        (FIXED + ', batch = { count = 2, wait = "1s" }', "", TO, "this body"),
        (FIXED.replace("items", "#{body.a}"), "", TO, "the values behind # in a URL"),
        (
            FIXED + f', ask_first = {{ target = "get", with = {BOTH}, arrived = "true", not_arrived = "false" }}',
            "",
            TO,
            "body.b",
        ),
        (BY_A, WRITE, TO, ""),
        (BY_A, MAP, 'to = ["t", "all"]', ""),
        (BY_A, MAP, 'cases = [{ when = "body.b == 1", to = ["t"] }]', ""),
        (BY_A, '{ map = "m" }, { keep = "body.b == 1", reason = "other" }, ' + WRITE, TO, ""),
        (BY_A, '{ set = { "body.b" = "1" } }, ' + WRITE, TO, "body.b"),
        (BY_A, "", f'to = ["all", {{ target = "t", do = [{MAP}] }}]', "body.b"),
        (BY_A + f", do = [{MAP}]", '{ ask = "t" }', TO, "body.b"),
        (BY_A + f", do = [{MAP}]", '{ tap = "t" }', 'to = ["all"]', "body.b"),
        (MAIL, MAP, TO, "body.b"),
        (MAIL + ', attachment = "a.json"', MAP, TO, ""),
    ],
)
def test_a_built_body_must_be_sent(target: str, steps: str, rest: str, expected: str, tmp_path: Path) -> None:
    assert unsent(tmp_path, target, steps, rest) == expected
