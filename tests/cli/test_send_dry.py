"""`esb send --dry` and `esb check` for a first route that calls a database."""

from __future__ import annotations

import pytest
from support.dry_runs import run_command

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
