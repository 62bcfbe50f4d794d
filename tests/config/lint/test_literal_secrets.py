"""A key that is written into a `set` is refused like one in a URL."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from support.small_configs import HEAD, lint_messages, registry

from esb.config.loader import load_earlier
from esb.config.locations import ConfigSnapshot


def setting(path: str, expression: str) -> str:
    step = f"{{ set = {{ {json.dumps(path)} = '{expression}' }} }}"
    steps = f'{{ read = "json" }}, {step}, {{ write = "json" }}'
    return f'{HEAD}[target.out]\nmemory = "out"\n[route.a]\nfrom = {{ memory = "in" }}\ndo = [{steps}]\nto = ["out"]\n'


def refusals(text: str) -> list[str]:
    return [line for line in lint_messages(text) if "E172" in line or "W326" in line]


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("header.Authorization", "Bearer hunter2"),
        ("header.X-Api-Key", "hunter2"),
        ('header["x-api-key"]', "hunter2"),
        ("header.cookie", "id=hunter2"),
        ("body.api_key", "hunter2"),
        ("body.login.clientSecret", "hunter2"),
        ("local.token", "hunter2"),
        ("body.link", "https://a.example.org/?api_key=hunter2"),
    ],
)
def test_a_literal_key_in_a_set_is_refused_and_not_shown(path: str, value: str) -> None:
    [line] = refusals(setting(path, f'"{value}"'))
    assert "E172" in line
    assert "hunter2" not in line


@pytest.mark.parametrize(
    ("path", "expression"),
    [
        ("body.password", '"***"'),
        ("body.password", '""'),
        ("body.api_key", "body.key"),
        ("body.iban", '"DE02120300000000202051"'),
        ("body.token_type", '"Bearer"'),
        ("body.page_token", '"first"'),
        ("body.secretary", '"Ann"'),
    ],
)
def test_other_values_may_be_set(path: str, expression: str) -> None:
    assert refusals(setting(path, expression)) == []


def test_a_stored_configuration_with_such_a_key_is_still_valid(tmp_path: Path) -> None:
    snapshot = ConfigSnapshot(texts={"routes.toml": setting("body.api_key", '"hunter2"')}, folder=tmp_path)
    assert load_earlier(tmp_path / "routes.toml", registry(), snapshot).errors == ()
