"""A key that is written into a `set` is refused like one in a URL."""

import json
from pathlib import Path

import pytest
from support.small_configs import HEAD, lint_messages, registry

from esb.admin.changes.findings import require_answers
from esb.config.loader import load, load_earlier
from esb.config.locations import ConfigSnapshot
from esb.errors import ConfigError
from esb.testing.harness import write_config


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
        ("header.authorization", '"Bearer " + "hunter2"'),
        ("header.x-api-key", 'body.is_test ? "hunter2" : body.key'),
        ("body.login", '{"user": body.user, "api_key": "hunter2"}'),
        ("body", '{"logins": [{"password": "hunter2"}], "order": body}'),
        ("body.link", '"https://a.example.org/?api_key=hunter2&id=" + body.id'),
    ],
)
def test_a_literal_key_within_an_expression_is_refused(path: str, expression: str) -> None:
    [line] = refusals(setting(path, expression))
    assert "E172" in line
    assert "hunter2" not in line


async def test_a_mere_word_in_the_body_is_asked_about_and_can_be_waived(tmp_path: Path) -> None:
    text = setting("body.token", '"ETH"')
    with pytest.raises(ConfigError, match="W326") as refusal:
        await require_answers(load(write_config(tmp_path, text, {}), registry()), registry())
    hint = refusal.value.problems[0].hint
    waiver = hint[hint.index("[[waive]]") :].replace('"..."', '"it is a currency"')
    assert await require_answers(load(write_config(tmp_path, text + waiver, {}), registry()), registry()) == []


@pytest.mark.parametrize(
    ("path", "expression"),
    [
        ("body.password", '"REDACTED"'),
        ("body.password", 'has(body.password) ? "[removed]" : "xxxx"'),
        ("header.authorization", '"Bearer " + body.token'),
        ("body.token", 'body.kind == "v2" ? body.new : body.old'),
        ("body.link", '"https://a.example.org/?token=" + body.token'),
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
