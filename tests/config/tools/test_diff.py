"""The differences of two configurations, and how a running bus applies each."""

from pathlib import Path

import pytest

from esb.config.loader import load
from esb.config.model import Config
from esb.config.tools.affected_routes import affected_routes
from esb.config.tools.diff import compare_configs
from esb.config.tools.hot_reload_rules import find_restart_problems
from esb.plugin.registry import load_plugins

REGISTRY = load_plugins()
CONFIG = """
esb = 2
[bus]
name = "compared"
hide = ["salary"]
[defaults]
owner = "a@example.org"
[secrets]
erp = "env:ERP"
[auth.erp]
basic = "x"
user = "esb"
password = "secret:erp"
[retry.week]
transient = { cap = "5m" }
[var]
pin-token = "1234"
[target.erp]
http = "POST http://127.0.0.1:9/orders"
headers = { x-card = "{body.a}" }
auth = "erp"
[target.bank]
memory = "bank"
[map.small]
id = "body.id"
salary = "body.salary"
[route.orders]
from = { memory = "in" }
do = [{ read = "json" }]
cases = [
  { name = "big", when = "body.total >= 100", to = ["bank"] },
  { name = "mid", when = "body.total >= 50", do = [{ map = "small" }, { write = "json" }], to = ["bank"] },
  { name = "rest", otherwise = true, to = ["erp"] },
]
[route.others]
from = { memory = "others" }
to = ["bank"]
[[probe]]
name = "alive"
route = "others"
every = "5m"
given = { text = "{}" }
expect = { state = "done" }
"""
BIG, MID = [line for line in CONFIG.splitlines() if line.startswith('  { name = "') and "when" in line]
TOLD = {
    ("", "# a word of explanation\n"): [],
    ('every = "5m"', 'every = "1h"'): ["in place probe alive: every: 1h, was 5m"],
    ("total >= 100", "total >= 200"): [
        "in place route orders: case big: when: body.total >= 200, was body.total >= 100"
    ],
    (f"{BIG}\n{MID}", f"{MID}\n{BIG}"): [
        "in place route orders: cases: checked in the order mid, big, rest; was big, mid, rest"
    ],
    (f"{MID}\n", ""): [
        "in place route orders: case mid is removed",
    ],
    ('to = ["erp"]', 'to = ["erp", "bank"]'): ["in place route orders: case rest: to: added bank"],
    ('[{ read = "json" }]', '[{ read = "json", bad = "reply 422" }]'): [
        "in place route orders: do: read json (bad reply 422), was read json"
    ],
    ('memory = "in"', 'memory = "inn"'): ["drain route orders: from: memory: inn, was in"],
    ("127.0.0.1:9/", "127.0.0.1:7/"): [
        "drain target erp: http: POST http://127.0.0.1:7/orders, was POST http://127.0.0.1:9/orders"
    ],
    ('auth = "erp"', 'auth = "erp"\nexpires = "1h"'): ["in place target erp: expires: 1h, was not set"],
    ('cap = "5m"', 'cap = "9m"'): ["in place retry week: transient: cap: 9m, was 5m"],
    ('"body.salary"', '"body.pay"'): ["in place map small: salary: changed, the value is hidden"],
    ('"1234"', '"9876"'): ["in place var pin-token: changed, the value is hidden"],
    ('"env:ERP"', '"env:ERP2"'): ["drain secret erp: value: env:ERP2, was env:ERP"],
    ('"{body.a}"', '"{body.b}"'): ["drain target erp: changed, the value is hidden"],
    ('auth = "erp"', 'auth = "erp"\norder_by = "{body.id}"\npartitions = 4'): [
        "drain target erp: order_by: {body.id}, was not set",
        "drain target erp: partitions: 4, was 0",
    ],
    ('name = "compared"', 'name = "other"'): ["refuse bus : name: other, was compared"],
    ('name = "compared"', 'name = "compared"\negress = []'): ["refuse bus : egress: [], was not set"],
    ("[target.bank]", '[target.new]\nmemory = "new"\n[target.bank]'): ["in place target new: is new"],
}


def loaded(folder: Path, text: str) -> Config:
    (folder / "routes.toml").write_text(text)
    return load(folder / "routes.toml", REGISTRY)


def changes_of(folder: Path, old: str, new: str) -> tuple[list[str], frozenset[str]]:
    """The changes, and the routes that may plan otherwise."""
    configs = loaded(folder, CONFIG), loaded(folder, CONFIG.replace(old, new, 1))
    return [f"{item.how} {item.kind} {item.name}: {item.text}" for item in compare_configs(*configs)], affected_routes(
        *configs
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "output"), TOLD.items(), ids=[" ".join(output)[:60] or "nothing" for output in TOLD.values()]
)
def test_a_change_is_reported_in_the_words_of_the_configuration(
    change: tuple[str, str], output: list[str], tmp_path: Path
) -> None:
    assert changes_of(tmp_path, *change)[0] == output


@pytest.mark.slow
@pytest.mark.parametrize("change", TOLD)
def test_a_change_that_needs_a_restart_is_labelled_so(change: tuple[str, str], tmp_path: Path) -> None:
    before, after = loaded(tmp_path, CONFIG), loaded(tmp_path, CONFIG.replace(*change, 1))
    assert any(item.how == "refuse" for item in compare_configs(before, after)) == bool(
        find_restart_problems(before, after, {})
    )


def test_only_routes_that_use_a_changed_part_may_plan_differently_r20(tmp_path: Path) -> None:
    assert changes_of(tmp_path, '"body.id"', '"body.nr"')[1] == {"orders"}
    assert changes_of(tmp_path, 'memory = "bank"', 'memory = "bank"\nexpires = "1h"')[1] == {"orders", "others"}
    assert changes_of(tmp_path, 'cap = "5m"', 'cap = "9m"')[1] == set()
    assert changes_of(tmp_path, '"1234"', '"9876"')[1] == {"orders", "others"}


@pytest.mark.parametrize("path", ["orders", "orders/{body.id}"])
def test_an_order_for_a_target_that_overwrites_shows_only_keys_of_the_configuration(path: str, tmp_path: Path) -> None:
    text = CONFIG.replace("POST http://127.0.0.1:9/orders", f"PUT http://127.0.0.1:9/{path}")
    ordered = text.replace('auth = "erp"', 'auth = "erp"\norder_by = "{body.id}"')
    changes = compare_configs(loaded(tmp_path, text), loaded(tmp_path, ordered))
    assert [item.text for item in changes] == ["order_by: {body.id}, was not set", "when_stuck: block, was skip"]
