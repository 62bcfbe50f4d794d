"""A line with two meanings gets a warning, and each way to say what is meant ends it."""

import pytest
from support.small_configs import HEAD, found

URL = "http://127.0.0.1:9"


def lines_with(code: str, text: str) -> list[str]:
    """The keys or sections at which the check reports this warning."""
    problems = found(HEAD + text)
    assert [problem for problem in problems if problem.severity == "error"] == []
    lines = (HEAD + text).splitlines()
    return [lines[problem.line - 1].partition(" ")[0] for problem in problems if problem.code == code]


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("PUT", "/customers"),
        ("PATCH", "/customers/"),
        ("DELETE", "/customers"),
        ("PUT", "/{body.shop}/items"),
        ("PUT", "/items?shop={body.shop}"),
        ("PUT", "/items/{var.shop}"),
        ("PUT", "/{body.shop}/items?v={body.id}"),
    ],
)
def test_a_url_that_may_name_many_records_needs_an_order_by(method: str, path: str) -> None:
    text = f'[var]\nshop = "7"\n[target.api]\nhttp = "{method} {URL}{path}"\n'
    assert lines_with("W780", text) == ["[target.api]"]
    for order in ("all", "none", "{body.id}"):
        assert lines_with("W780", f'{text}order_by = "{order}"\n') == []


@pytest.mark.parametrize(
    "keys",
    [
        f'http = "PUT {URL}/{{body.shop}}/items/{{body.sku}}.json"',
        f'http = "PUT {URL}/customers/{{body.id}}/address"',
        f'http = "PUT {URL}/customers?id={{body.id}}"',
        f'http = "PUT {URL}/{{message.id}}/content"',
        f'http = "PUT {URL}/search"\nonly_reads = true',
        'file = "out"\nname = "prices.csv"\nexists = "replace"',
        'mqtt = "mqtt://127.0.0.1:9"\ntopic = "prices"\nretain = true',
        'sql = "sqlite:///a.db"\ntable = "prices"\nupsert = ["sku"]',
    ],
)
def test_the_address_of_one_record_needs_no_order_by(keys: str) -> None:
    assert lines_with("W780", f"[target.api]\n{keys}\n") == []


def test_a_group_is_asked_for_the_order_of_a_constant_url() -> None:
    text = f'[target.a]\nhttp = "PUT {URL}/a"\n[target.b]\nhttp = "PUT {URL}/b"\n[target.both]\nany_of = ["a", "b"]\n'
    assert lines_with("W780", text) == ["[target.both]"]
    assert lines_with("W780", text + 'order_by = "all"\n') == []


POST = f'[target.api]\nhttp = "POST {URL}/a"\n'


@pytest.mark.parametrize(
    "ok",
    [
        'reply.code == "created" || reply.code == "exists"',
        'reply.code in ["created", "exists"]',
        "reply.code in [0, 1001]",
        'reply.code != "failed"',
        'reply.code.matches("created|exists")',
        '!reply.contains("failed")',
        "has(reply.id) || has(reply.duplicate)",
        "!has(reply.error) || reply.error.code == 11000",
    ],
)
def test_an_ok_with_several_outcomes_must_name_its_statuses(ok: str) -> None:
    assert lines_with("W316", f"{POST}ok = '{ok}'\n") == ["ok"]
    assert lines_with("W316", f"{POST}ok = 'status in [201, 409] && ({ok})'\n") == []


@pytest.mark.parametrize(
    "ok",
    ["has(reply.id)", 'reply.state == "ok"', 'reply.id != ""', '!has(reply.errors) || size(reply["errors"]) == 0'],
)
def test_an_ok_with_one_outcome_needs_no_status(ok: str) -> None:
    assert lines_with("W316", f"{POST}ok = '{ok}'\n") == []


@pytest.mark.parametrize("accepts", ['ok = "status in [200, 400]"', 'classes = { 422 = "delivered" }'])
def test_each_of_a_target_that_accepts_a_4xx_must_name_its_statuses(accepts: str) -> None:
    batch = POST + "batch = { each = '!(i in reply.failed)' }\n"
    assert lines_with("W316", batch) == []
    assert lines_with("W316", batch + accepts) == ["batch"]
    for each in ("status < 500 && !(i in reply.failed)", "reply.results[i].ok"):
        assert lines_with("W316", batch.replace("!(i in reply.failed)", each) + accepts) == []


@pytest.mark.parametrize(
    ("condition", "is_warned"),
    [
        ("!has(reply.id)", True),
        ('reply.code == "unknown"', True),
        ("has(reply.error)", True),
        ("reply.total == 0", False),
        ("status == 404", False),
        ("status == 200 && !has(reply.id)", False),
    ],
)
def test_a_question_that_looks_for_an_error_must_name_its_statuses(condition: str, is_warned: bool) -> None:
    question = f"ask_first = {{ target = 'find', arrived = 'has(reply.id)', not_arrived = '{condition}' }}\n"
    text = f'{POST}{question}[target.find]\nhttp = "GET {URL}/a/{{body.id}}"\n'
    assert lines_with("W316", text) == ["ask_first"] * is_warned


ENRICH = 'enrich = "api", with = "{body}", into = "local.found"'
SQL = 'sql = "postgresql://esb@127.0.0.1:9/a"\nrows = "one"\nstatement = '


def asking(keys: str, step: str = ENRICH) -> str:
    route = f'[route.r]\nfrom = {{ memory = "r" }}\ndo = [{{ read = "json" }}, {{ {step} }}]\nto = ["out"]\n'
    return f'[target.out]\nmemory = "out"\n[target.api]\n{keys}\n{route}'


@pytest.mark.parametrize(
    ("keys", "step"),
    [
        (f'http = "POST {URL}/search"', ENRICH),
        (f'http = "POST {URL}/search"', 'ask = ["api"], into = "local.found"'),
        (f'http = "POST {URL}/search"', 'loop = "api", into = "local.found", while = "local.found.busy", most = 3'),
        (f'soap = "orders.wsdl"\noperation = "Find"\nurl = "{URL}/search"', ENRICH),
        (SQL + '"CALL find_customer(:name)"', ENRICH),
        (SQL + '"SELECT find_customer(:name)"', ENRICH),
    ],
)
def test_a_request_that_may_read_or_write_must_say_which(keys: str, step: str) -> None:
    assert lines_with("W317", asking(keys, step)) == ["do"]
    for mark in ("only_reads = true", "only_reads = false"):
        assert lines_with("W317", asking(f"{keys}\n{mark}", step)) == []
        assert lines_with("W317", asking(keys, f"{step}, {mark}")) == []


@pytest.mark.parametrize(
    "keys",
    [
        f'http = "GET {URL}/a"',
        f'http = "PUT {URL}/a/{{body.id}}"',
        f'http = "POST {URL}/a"\nid_header = "Idempotency-Key"',
        SQL + '"SELECT id FROM a WHERE name = :name"',
        SQL + '"INSERT INTO a (name) VALUES (:name) RETURNING id"',
    ],
)
def test_a_request_that_shows_its_effect_needs_no_mark(keys: str) -> None:
    assert lines_with("W317", asking(keys)) == []
