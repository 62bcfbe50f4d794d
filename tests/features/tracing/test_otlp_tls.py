"""Spans are sent over TLS to a receiver with a certificate of the user's own authority."""

from pathlib import Path

import pytest
from support.certificates import Authority
from support.otlp_receiver import receiving

from esb import Incoming
from esb.config.loader import load
from esb.engine.bus import open_bus
from esb.features.tracing import otlp_tracer
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[bus]
tracing = { otlp = "URL", ca = "CA" }
[defaults]
owner = "a@example.org"
[target.erp]
file = "out"
[route.orders]
from = { memory = "in" }
to = ["erp"]
"""


@pytest.mark.parametrize(("ca", "is_trusted"), [("ca.pem", True), ("collector.pem", True), ("other.pem", False)])
async def test_the_receiver_is_checked_by_ca_alone_on_every_python(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ca: str, is_trusted: bool
) -> None:
    """By urllib3's own flags Python 3.13 refuses the first file, and Python 3.11 the second."""
    pair, registry = Authority(tmp_path, has_key_usage=False).issue("collector"), load_plugins()
    other = Authority(tmp_path, "other")
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(other.cert if is_trusted else tmp_path / "ca.pem"))
    if not is_trusted:
        monkeypatch.setattr(otlp_tracer, "EXPORT_TIMEOUT_S", 0.5)  # ends the retries
    with receiving(pair.server()) as receiver:
        text = CONFIG.replace("URL", receiver.url.replace("http:", "https:")).replace("CA", ca)
        config = load(write_config(tmp_path, text, {}), registry)
        assert config.bus.tracing is not None
        async with open_bus(config, registry) as bus:
            await bus.inbound.inject("orders", Incoming(body=b"{}"))
    assert bool(receiver.spans("accept")) == is_trusted
