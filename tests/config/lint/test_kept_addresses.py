"""The connections and queues that an environment leaves as they are."""

from __future__ import annotations

import pytest
from support.small_configs import lint_messages, loaded

from esb.config.tools.leftovers import describe_leftovers

CONFIG = """esb = 2
defaults.owner = "tests@example.org"
secrets.url = "env:URL"
connection.mq.amqp = "amqp://mq/dev"
connection.db.sql = "postgresql://db/dev"
connection.hidden.sql = "secret:url"
target.out.memory = "out"
route.a = { from = { connection = "mq", queue = "a", declare = true }, to = ["out"] }
"""
BROKER = 'connection.mq.amqp = "amqp://mq/prod"\n'


@pytest.mark.parametrize(
    ("overlay", "count"),
    [
        (BROKER, 1),
        (BROKER + 'connection.db.timeout = "9s"', 1),
        (BROKER + 'connection.db.sql = "postgresql://db/dev"', 0),
        ('bus.data = "other"', 0),
    ],
)
def test_a_forgotten_connection_is_a_warning(overlay: str, count: int, monkeypatch) -> None:
    monkeypatch.setenv("ESB_ENV", "prod")
    warnings = [line for line in lint_messages(CONFIG, **{"routes.prod": overlay}) if "W277" in line]
    assert ['connection "db"' in line for line in warnings] == [True] * count


def test_the_queues_of_another_environment_are_no_leftovers(monkeypatch) -> None:
    development = loaded(CONFIG)
    assert describe_leftovers(loaded(CONFIG.replace("mq/dev", "mq/prod")), development)
    monkeypatch.setenv("ESB_ENV", "prod")
    assert not describe_leftovers(loaded(CONFIG, **{"routes.prod": BROKER}), development)
