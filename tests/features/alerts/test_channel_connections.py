"""A channel with a connection is the channel that has the same values itself."""

from pathlib import Path

import pytest

from esb.config.loader import load
from esb.config.model import Config
from esb.errors import ConfigError
from esb.plugin.registry import load_plugins

REGISTRY = load_plugins()
MAIL = 'smtp = "smtp://127.0.0.1:2525", user = "esb", password = "secret:mail", from = "esb@example.org"'
HTTP = 'http = "https://127.0.0.1:8443/api"'


def read(folder: Path, connection: str, channel: str) -> Config:
    (folder / "systems").mkdir(exist_ok=True)
    (folder / "systems/c.toml").write_text(f"connection.c = {{ {connection} }}")
    head = 'esb = 2\ninclude = "systems/c.toml"\nsecrets.mail = "env:MAIL"\n'
    (folder / "routes.toml").write_text(f"{head}notify.ops = {{ {channel} }}")
    return load(folder / "routes.toml", REGISTRY)


@pytest.mark.parametrize(
    ("connection", "own", "plain"),
    [
        (f'{MAIL}, tls.ca = "ca.pem"', 'to = ["a@b.example"]', f'{MAIL}, ca = "systems/ca.pem", to = ["a@b.example"]'),
        (f'{MAIL}, starttls = true, subject = "x"', "starttls = false", f"{MAIL}, starttls = false"),
        (f'{MAIL}, to = "a@b.example"', "reasons = false", f'{MAIL}, to = ["a@b.example"], reasons = false'),
        (f'{HTTP}, ca = "ca.pem"', 'path = "ops"', 'webhook = "https://127.0.0.1:8443/api/ops", ca = "systems/ca.pem"'),
        (f'{HTTP}, auth = "erp"', 'auth = false, webhook = "/ops"', 'webhook = "https://127.0.0.1:8443/api/ops"'),
        ('http = "POST http://127.0.0.1:81"', 'timeout = "1s"', 'webhook = "http://127.0.0.1:81", timeout = "1s"'),
    ],
)
def test_a_channel_gets_the_values_of_its_connection(tmp_path: Path, connection: str, own: str, plain: str) -> None:
    config = read(tmp_path, connection, f'connection = "c", {own}')
    assert config.connections["c"].uses == (("notify", "ops"),)
    assert config.channels == read(tmp_path, connection, f"connection = false, {plain}").channels


@pytest.mark.parametrize(
    ("connection", "own", "words"),
    [
        ('file = "out"', "", "only smtp and http"),
        (f'{HTTP}, auth = "erp"', "", "cannot use auth"),
        (f'{MAIL}, tls = {{ cert = "c.pem", key = "k.pem" }}', "", "cannot use cert"),
        (HTTP, ', webhook = "https://127.0.0.1:9/other"', "cannot replace"),
        (MAIL, ', smtp = "smtp://127.0.0.1:9"', "cannot replace"),
        ('http = "https://127.0.0.1/{body.id}"', "", "placeholder"),
    ],
)
def test_a_channel_refuses_a_connection_that_it_cannot_follow(
    tmp_path: Path, connection: str, own: str, words: str
) -> None:
    with pytest.raises(ConfigError, match=words) as raised:
        read(tmp_path, connection, f'connection = "c"{own}')
    assert [item.code for item in raised.value.problems if item.severity == "error"] == ["E276"]
