"""`esb send --dry` and `esb check` for a first route that calls a database."""

import pytest
from support.dry_runs import dry_run, run_command

CONFIG = """esb = 2
[defaults]
owner = "o@example.org"
[target.stock]
sql = "sqlite:///shop.db"
statement = "SELECT 1 FROM stock WHERE sku = :sku"
rows = "one"
[target.out]
file = "out"
[route.orders]
from = { http = "POST /orders" }
do = [{ read = "json" }, { enrich = "stock", with = "{body.sku}", into = "body.stock", if = "has(body.sku)" }, { write = "json" }]
to = ["out"]
"""


@pytest.mark.parametrize(("body", "is_noted"), [('{"sku": "A"}', True), ("{}", False)])
def test_a_dry_run_says_that_a_step_got_no_response(tmp_path, body, is_noted):
    (tmp_path / "routes.toml").write_text(CONFIG)
    (tmp_path / "in").write_text(body)
    _, output = run_command("send", "orders", str(tmp_path / "in"), "--dry", "-f", str(tmp_path / "routes.toml"))
    assert ("a dry run calls no other system" in output) == is_noted, output


def test_a_key_that_takes_a_word_or_a_number_names_both(tmp_path):
    (tmp_path / "routes.toml").write_text(CONFIG.replace('"one"', '"all"'))
    _, output = run_command("check", "-f", str(tmp_path / "routes.toml"))
    assert 'cannot be "all". Hint: write "one" or an integer\n' in output


FIRST_ROUTE = """esb = 2
defaults.owner = "o@example.org"
target.out.memory = "out"
[route.lines]
from = { memory = "lines" }
"""
HOLDS = {
    "group": (
        'do = [{ read = "json" }, { gather = "{body.order}", until = { count = "{body.lines}", idle = "1m" } }]\n'
        'to = ["out"]\n',
        "the group has ended with 1 of 2 messages",
    ),
    "next route": (
        'to = ["route:next"]\n[route.next]\nfrom = { route = true }\ndo = [{ read = "xml" }]\nto = ["out"]\n',
        "XML",
    ),
    "first route": ('do = [{ read = "xml" }]\nbad = "quarantine"\nto = ["out"]\n', "XML"),
}


@pytest.mark.parametrize(("rest", "reason"), HOLDS.values(), ids=HOLDS)
def test_a_dry_run_says_once_why_a_message_is_held_wherever_that_happens(tmp_path, rest, reason):
    (tmp_path / "routes.toml").write_text(FIRST_ROUTE + rest)
    (tmp_path / "in").write_text('{"order": "A", "lines": 2}')
    code, output = run_command("send", "lines", str(tmp_path / "in"), "--dry", "-f", str(tmp_path / "routes.toml"))
    lines = [line for line in output.splitlines() if "quarantined" in line and reason in line]
    assert (code, len(lines)) == (1, 1), output


ROUTE = '[route.a]\nfrom = { http = "POST /a" }\n'
CASES = """cases = [{ when = 'body.n == 1', to = ["out"] }, { when = 'body.n == 2', dead = "old" }]"""


@pytest.mark.parametrize(
    ("steps", "body", "held"),
    [
        ("", b'{"n": 3}', [(None, "unmatched")]),
        ("", b'{"n": 2}', [(None, "dead")]),
        (', { split = "body" }, { write = "json" }', b'[{"n": 1}, {"n": 3}]', [(2, "unmatched")]),
    ],
)
def test_a_message_or_part_that_reaches_no_target_is_held_and_ends_with_1(steps, body, held, tmp_path):
    response = dry_run(tmp_path, f'{ROUTE}do = [{{ read = "json" }}{steps}]\n{CASES}', body)
    assert [(item["part"], item["state"]) for item in response["held"]] == held
    code, _ = run_command("send", "a", str(tmp_path / "input.csv"), "--dry", "-f", str(tmp_path / "routes.toml"))
    assert code == 1


def test_a_held_delivery_is_reported_and_ends_with_1_while_the_other_is_shown(tmp_path):
    to = """to = ["out", { target = "named", do = [{ set = { "body.n" = 'int(body.n)' } }, { write = "json" }] }]"""
    route = f'[target.named]\nfile = "named"\n{ROUTE}do = [{{ read = "json" }}]\n{to}'
    response = dry_run(tmp_path, route, b'{"n": "1.5"}')
    code, output = run_command("send", "a", str(tmp_path / "input.csv"), "--dry", "-f", str(tmp_path / "routes.toml"))
    assert (code, output.count("Write decimal(body.n)")) == (1, 1), (output, response)
    assert len(response["held"]) == 1, response
