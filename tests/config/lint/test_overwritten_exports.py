"""`esb check` stops an export of new rows whose files would overwrite each other."""

import pytest
from support.small_configs import found

NEW_ROWS = 'table = "t", where = "sent = 0", mark = "sent = 1"'
FILE = 'file = "out"\nexists = "replace"\n'
TABLE = 'sql = "sqlite:///b.db"\ntable = "orders"\n'
ROWS = 'do = [{ read = "csv" }, { split = "rows" }, { write = "json" }]\n'
TO = 'to = ["out"]'


@pytest.mark.parametrize(
    ("rows", "route", "target", "is_stopped"),
    [
        (NEW_ROWS, TO, FILE + 'name = "orders.csv"', True),
        (NEW_ROWS, TO, FILE + 'name = "orders-{today}.csv"', True),
        (NEW_ROWS, TO, 'http = "PUT https://a.example.org/orders.csv"', True),
        (NEW_ROWS, f'to = ["route:b"]\n[route.b]\nfrom = {{ route = true }}\n{TO}', FILE + 'name = "a.csv"', True),
        (NEW_ROWS, ROWS + TO, TABLE + 'replace = "all"', True),
        (NEW_ROWS, TO, FILE + 'name = "orders-{message.id}.csv"', False),
        (NEW_ROWS, TO, 'file = "out"\nname = "orders.csv"\nexists = "wait"', False),
        (NEW_ROWS, ROWS + TO, FILE + 'name = "{body.id}.json"', False),
        (NEW_ROWS, ROWS + TO, TABLE + 'upsert = "id"', False),
        ('query = "SELECT * FROM t"', TO, FILE + 'name = "orders.csv"', False),
    ],
)
def test_new_rows_must_not_replace_the_earlier_ones(rows: str, route: str, target: str, is_stopped: bool) -> None:
    source = f'sql = "sqlite:///a.db", {rows}, export = {{ cron = "0 * * * *" }}'
    problems = found(
        f'esb = 2\ndefaults.owner = "it"\n[target.out]\n{target}\n[route.a]\nfrom = {{ {source} }}\n{route}'
    )
    assert [problem.message for problem in problems if problem.severity == "error"] == []
    assert [problem.code for problem in problems].count("W995") == is_stopped
