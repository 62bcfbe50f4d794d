"""A subscription that gets nothing stops the start if events reach nobody at the same time."""

from datetime import date
from pathlib import Path

import pytest

from esb import Problem
from esb.config.loader import load_with_problems
from esb.config.sections.waivers import apply_waivers
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

PUBLISHER = """esb = 2
defaults.owner = "a@example.org"
target.erp.memory = "erp"
[route.orders]
from = { memory = "in" }
to = ["topic:order.created", "topic:order.paid"]
"""
WAIVER = '[[waive]]\ncode = "W603"\nat = "route.s0"\nreason = "its publisher comes next week"\n'


def check(folder: Path, *patterns: str, more: str = "") -> list[Problem]:
    routes = (f'[route.s{at}]\nfrom = {{ topic = "{name}" }}\nto = ["erp"]\n' for at, name in enumerate(patterns))
    config, problems = load_with_problems(
        write_config(folder, PUBLISHER + "".join(routes) + more, {}), load_plugins(), {}
    )
    return apply_waivers(problems, config, date(2027, 1, 1)).remaining


@pytest.mark.parametrize("patterns", [["order.payed"], ["order_paid", "order.created"], ["sales.*", "*.created"]])
def test_a_misspelt_subscription_beside_a_topic_without_subscribers_stops_the_start(tmp_path, patterns):
    [problem] = check(tmp_path, *patterns)
    assert (problem.code, problem.severity) == ("W603", "error")
    assert problem.hint.startswith('write topic = "order.paid"')
    assert check(tmp_path, "order.paid", *patterns[1:]) == check(tmp_path, *patterns, more=WAIVER) == []


def test_a_subscription_without_a_publisher_is_a_warning_if_each_topic_has_a_subscriber(tmp_path):
    assert [(item.code, item.severity) for item in check(tmp_path, "invoice.paid", "order.*")] == [("W603", "warning")]
