"""The connections and queues that an environment leaves as they are."""

import pytest
from support.small_configs import lint_messages, loaded

from esb.config.tools.leftovers import describe_leftovers
from esb.errors import Problem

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
def test_a_forgotten_connection_is_reported(overlay: str, count: int, monkeypatch) -> None:
    monkeypatch.setenv("ESB_ENV", "prod")
    warnings = [line for line in lint_messages(CONFIG, **{"routes.prod": overlay}) if "W277" in line]
    assert ['connection "db"' in line for line in warnings] == [True] * count


@pytest.mark.parametrize(
    ("more", "section"),
    [
        ("", "[connection.db]"),
        ('route.b = { from = { amqp = "amqp://mq/dev", queue = "b" }, to = ["out"] }\n', "[route.b]"),
        ('route.b = { from = [{ amqp = "amqp://mq/dev", queue = "b" }], to = ["out"] }\n', "[route.b]"),
    ],
)
def test_a_kept_address_blocks_until_the_environment_repeats_it(more: str, section: str, monkeypatch) -> None:
    def find(overlay: str) -> list[Problem]:
        warnings = loaded(CONFIG + more, **{"routes.prod": overlay}).warnings
        return [item for item in warnings if item.code == "W277" and section in item.hint]

    monkeypatch.setenv("ESB_ENV", "prod")
    [finding] = find(BROKER)
    assert finding.is_blocking
    assert find(f"{BROKER}{section}\n{finding.hint.splitlines()[-1]}\n") == []


def test_an_environment_without_a_broker_keeps_its_connections(monkeypatch) -> None:
    monkeypatch.setenv("ESB_ENV", "prod")
    text = CONFIG + 'bus = { broker = "amqp://mq/dev", homes = true }'
    assert "W277" not in str(lint_messages(text, **{"routes.prod": 'bus.broker = "embedded"'}))


def test_the_queues_of_another_environment_are_no_leftovers(monkeypatch) -> None:
    development = loaded(CONFIG)
    assert describe_leftovers(loaded(CONFIG.replace("mq/dev", "mq/prod")), development)
    monkeypatch.setenv("ESB_ENV", "prod")
    assert not describe_leftovers(loaded(CONFIG, **{"routes.prod": BROKER}), development)
