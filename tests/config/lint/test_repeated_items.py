"""`esb check` asks for `once` where a source brings the same items again."""

import pytest
from support.small_configs import found

FOLDER = 'file = "in"'
TARGETS = """
[target.erp]
http = "POST https://erp.example.org/orders"
[target.put]
http = "PUT https://erp.example.org/orders/{body.id}"
[target.get]
http = "GET https://erp.example.org/orders/{body.id}"
"""
POLL = 'poll = "GET https://shop.example.org/orders"'
ITEMS = POLL + ', items = "body.data"'
EXPORT = 'sql = "sqlite:///a.db", query = "SELECT id FROM t", export = { cron = "0 2 * * *" }'
POST = 'http = "POST https://erp.example.org/orders"\n'
TABLE = 'sql = "sqlite:///b.db"\ntable = "orders"\n'
NEXT = '\n[route.next]\nfrom = { route = true }\nto = ["erp"]\n'


def warns(source=FOLDER, steps='{ split = "rows" }', to="erp", more=""):
    route = f'from = {{ {source} }}\ndo = [{{ read = "csv" }}, {steps}, {{ write = "json" }}]\nto = ["{to}"]'
    problems = found(f'esb = 2\ndefaults.owner = "it"\nsecrets.a = "env:A"\n{TARGETS}[route.a]\n{route}\n{more}')
    assert [problem.message for problem in problems if problem.severity == "error"] == []
    return any(problem.code == "W954" for problem in problems)


@pytest.mark.parametrize(
    "job",
    [
        {},
        {"source": 'ftp = "ftps://esb@files.example.org/in", password = "secret:a"'},
        {"source": 's3 = "s3://bucket/in", region = "eu-west-1", access_key = "secret:a", secret_key = "secret:a"'},
        {"source": 'smtp = "127.0.0.1:2525", recipients = ["in@example.org"]'},
        {"source": 'http = "POST /in", form = "file"'},
        {"source": 'timer = "t", every = "1h", body = "a"'},
        {"source": EXPORT},
        {"source": POLL},
        {"more": 'once_for = "30d"'},
        {"more": 'once = "{message.id}"'},
        {"steps": '{ split = "rows", once = "{uuid()}" }'},
        {"to": "route:next", "more": NEXT},
        {"to": "topic:t", "more": NEXT.replace("route = true", 'topic = "t"')},
        {"to": "route:next", "steps": '{ log = "a" }', "more": NEXT + 'do = [{ read = "json" }, { split = "body" }]'},
        {"to": "put", "steps": '{ split = "rows" }, { tap = "erp" }'},
        {"to": "put", "steps": '{ split = "rows" }, { enrich = "erp", into = "body.a", with = {}, miss = "park" }'},
        {"to": "pair", "more": '[target.pair]\nany_of = ["put", "erp"]'},
    ],
)
def test_rows_that_can_arrive_twice_get_a_warning(job):
    assert warns(**job)


@pytest.mark.parametrize(
    "job",
    [
        {"source": 'http = "POST /in"'},
        {"steps": '{ split = "rows", once = "{body.id}" }'},
        {"steps": '{ split = "rows" }, { gather = "split" }'},
        {"more": 'once = "{body.id}"'},
        {"more": 'once = "{source.sha256}"'},
        {"more": 'once = "{source.?sha256.orValue(message.id)}"'},
        {"more": 'once_for = "12h"'},
        {"to": "route:next", "more": NEXT + 'once = "{body.id}"\ndo = [{ read = "json" }]'},
        {"to": "put", "steps": '{ tap = "erp" }, { split = "rows" }'},
        {"to": "put", "steps": '{ split = "rows" }, { enrich = "get", into = "body.a", with = {}, miss = "park" }'},
    ],
)
def test_other_jobs_get_none(job):
    assert not warns(**job)


def count_findings(source, target, more="", defaults=""):
    """Counts the findings of a route without a split."""
    route = f'[route.a]\nfrom = {{ {source} }}\ndo = [{{ read = "json" }}]\nto = ["t"]\n{more}'
    problems = found(f'esb = 2\n[defaults]\nowner = "it"\n{defaults}\n[target.t]\n{target}\n{route}')
    assert [problem.message for problem in problems if problem.severity == "error"] == []
    return sum(problem.code == "W954" for problem in problems)


@pytest.mark.parametrize(
    "job",
    [
        (ITEMS, POST + "safe_to_repeat = false"),
        (ITEMS, POST + 'id_header = "Idempotency-Key"'),
        (ITEMS, TABLE + 'id_column = "delivery_id"'),
        (ITEMS, 'file = "out"\nname = "all.jsonl"\nappend = true'),
        (ITEMS, 'http = "PUT https://erp.example.org/orders/{message.id}"'),
        (ITEMS, POST, "", "safe_to_repeat = true"),
        (ITEMS, POST, "", 'once_for = "1d"'),
        (ITEMS + ', state = { last = "body.last" }', POST),
        (POLL.replace("orders", "orders?since={state.since}") + ", start = { since = 1 }", POST),
        (POLL.replace("orders", "orders?state=open") + ', state = { last = "body.last" }', POST),
        (ITEMS, POST, 'once = "{body.id}-{sha256(message.id)}"'),
        (ITEMS, POST, 'once = "{body.id} {now}"'),
        (ITEMS + ', once = "{string(message.accepted)}"', POST),
        (POLL, POST),
        (EXPORT, TABLE),
    ],
)
def test_a_source_that_repeats_in_each_run_is_asked_about_before_a_target_that_adds(job):
    assert count_findings(*job) == 1


@pytest.mark.parametrize(
    "job",
    [
        (ITEMS, POST + "safe_to_repeat = true"),
        (ITEMS, POST, 'once = "{body.id}"'),
        (ITEMS, POST, 'once = "{body.message.id}-{body.uuid}-{body.now}"'),
        (ITEMS, POST, """once = '{body.id} {today} {formatDate(now, "%H")}'"""),
        (ITEMS, POST, 'once_for = "1h"'),
        (ITEMS + ', once = "{body.id}"', POST),
        (ITEMS, TABLE + 'upsert = "id"'),
        (ITEMS, 'http = "PUT https://erp.example.org/stock/{body.id}"'),
        (POLL, 'http = "PUT https://erp.example.org/stock"'),
        (POLL, 'file = "out"\nname = "stock.json"\nexists = "replace"'),
        (ITEMS + ', state = { last = "item.updated" }', POST),
        (POLL.replace("orders", "orders?n={state.n}") + ', start = { n = 1 }, state = { n = "body.n" }', POST),
        (POLL.replace("orders", "orders?from={period.start}") + ', period = { start = "2026-01-01" }', POST),
        (POLL.replace("orders", "orders?q={toJson(state)}") + ', start = { n = 1 }, state = { n = "body.n" }', POST),
        (EXPORT, 'file = "out"'),
        (EXPORT, TABLE + 'replace = "all"'),
        ('every = "1h", body = "{}"', POST),
    ],
)
def test_a_position_a_key_or_a_target_that_overwrites_needs_no_line(job):
    assert count_findings(*job) == 0


def test_the_finding_says_why_a_written_once_does_not_count():
    route = f'[route.a]\nfrom = {{ {ITEMS} }}\nonce = "{{message.id}}"\nto = ["erp"]'
    problems = found(f'esb = 2\ndefaults.owner = "it"\n{TARGETS}{route}')
    [finding] = [problem for problem in problems if problem.code == "W954"]
    assert "its once differs for each message" in finding.message
