"""A change of the secrets or namespaces reopens only the parts that use them."""

from pathlib import Path

import pytest

from esb.clock import VirtualClock
from esb.config.loader import load
from esb.config.model import Config
from esb.config.tools.hot_reload_rules import same_source, targets_to_open
from esb.engine.routing.component_services import BusServices
from esb.plugin.registry import load_plugins

REGISTRY = load_plugins()
CONFIG = """esb = 2
defaults = { owner = "it", safe_to_repeat = true }
secrets.acme = "file:acme"
secrets.bolt = "file:bolt"
namespaces.a = "urn:a"
auth.bolt.bearer = "secret:bolt"
target.acme = { http = "POST https://acme.example/", headers.x-key = "secret:acme" }
target.bolt = { http = "POST https://bolt.example/", auth = "bolt" }
route.r = { from = { memory = "r" }, to = ["acme", "bolt"] }
"""


def loaded(folder: Path, text: str) -> Config:
    for name in ("acme", "bolt", "other"):
        (folder / name).write_text(f"token-of-{name}")
    return load(folder / "routes.toml", REGISTRY, text_overrides={"routes.toml": text})


@pytest.mark.parametrize(
    ("text", "reopened"),
    [
        (CONFIG + 'secrets.new = "file:other"', []),
        (CONFIG + 'namespaces.b = "urn:b"', []),
        (CONFIG.replace("file:acme", "file:other"), ["acme"]),
        (CONFIG.replace("file:bolt", "file:other"), ["bolt"]),
    ],
    ids=["new secret", "new namespace", "secret of a header", "secret of a login"],
)
def test_only_the_parts_that_use_a_change_are_reopened(tmp_path: Path, text: str, reopened: list[str]) -> None:
    before = loaded(tmp_path, CONFIG)
    after = loaded(tmp_path, text)
    assert [spec.name for spec in targets_to_open(before, after)] == reopened
    assert same_source(before, before.routes["r"].sources[0], after, after.routes["r"].sources[0])


def test_a_part_that_stays_open_keeps_its_login_and_its_secrets_stay_masked(tmp_path: Path) -> None:
    before = BusServices(loaded(tmp_path, CONFIG), REGISTRY, VirtualClock())
    before.open_auths()
    after = before.for_config(loaded(tmp_path, CONFIG.replace("file:acme", "file:other")), REGISTRY)
    assert after.auths["bolt"] is before.auths["bolt"]
    assert [before.secret("secret:acme"), after.secret("secret:acme")] == ["token-of-acme", "token-of-other"]
    assert after.secrets.known_values() >= {"token-of-acme", "token-of-other"}
    assert after.secrets.take_used()["acme"] == "token-of-other"
    assert not before.for_config(loaded(tmp_path, CONFIG.replace("file:bolt", "file:other")), REGISTRY).auths
