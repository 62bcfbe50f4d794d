"""A subscription that gets nothing stops the start if events reach nobody at the same time."""

from pathlib import Path

import pytest

from esb import ConfigError
from esb.config.loader import load
from esb.config.model import Config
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


def check(folder: Path, *patterns: str, more: str = "") -> Config:
    routes = (f'[route.s{at}]\nfrom = {{ topic = "{name}" }}\nto = ["erp"]\n' for at, name in enumerate(patterns))
    return load(write_config(folder, PUBLISHER + "".join(routes) + more, {}), load_plugins())


@pytest.mark.parametrize("patterns", [["order.payed"], ["order_paid", "order.created"], ["sales.*", "*.created"]])
def test_a_misspelt_subscription_beside_a_topic_without_subscribers_stops_the_start(tmp_path, patterns):
    with pytest.raises(ConfigError, match='W603 .* Hint: write topic = "order.paid"'):
        check(tmp_path, *patterns)
    assert not check(tmp_path, "order.paid", *patterns[1:]).warnings
    assert not check(tmp_path, *patterns, more=WAIVER).warnings


def test_a_subscription_without_a_publisher_is_a_warning_if_each_topic_has_a_subscriber(tmp_path):
    assert [item.code for item in check(tmp_path, "invoice.paid", "order.*").warnings] == ["W603"]
