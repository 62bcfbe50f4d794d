"""A command sends the same request to a running and to a stopped bus."""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from esb.admin.endpoints import find_endpoint
from esb.cli import offline_store
from esb.cli.config_files import load_config
from esb.clock import SystemClock
from esb.config.model import Config
from esb.engine.store.opening import open_store


@pytest.fixture
def config(tmp_path: Path) -> Config:
    (tmp_path / "routes.toml").write_text('esb = 2\n[bus]\nname = "shop"\n')
    loaded, _ = load_config(tmp_path / "routes.toml")
    loaded.data_folder.mkdir(exist_ok=True)
    return loaded


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "path", "given", "parsed"),
    [
        ("GET", "/messages/{id}", {"id": "a", "body": True, "cut": 5, "key": None}, {"id": "a", "body": "1", "cut": 5}),
        (
            "POST",
            "/waive",
            {"ids": ("a",), "rule": "r", "reason": "x", "kind": "dead"},
            {"ids": ["a"], "rule": "r", "reason": "x"},
        ),
    ],
)
async def test_the_handler_of_a_stopped_bus_gets_a_request_of_its_type(
    config: Config, monkeypatch: pytest.MonkeyPatch, method: str, path: str, given: Any, parsed: Any
) -> None:
    async def echo(control: Any, request: Any) -> Any:
        return request

    monkeypatch.setattr(offline_store, "find_endpoint", lambda *key: replace(find_endpoint(*key), handler=echo))
    async with open_store(config.data_folder, clock=SystemClock()):
        pass
    assert await offline_store.call_stores(config, method, path, given) == parsed
