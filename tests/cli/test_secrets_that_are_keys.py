"""The keys of the store, of the journal and of fields have one rule."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from esb.cli.secrets import secrets

CONFIG = """
esb = 2
[bus]
encrypt = "secret:store"
audit_key = "secret:journal"
[secrets]
store = "file:key"
journal = "file:key"
field-key = "file:key"
password = "file:key"
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.orders]
from = { memory = "in" }
do = [{ read = "json" }, { tokenize = ["body.iban"] }, { write = "json" }]
to = ["out"]
"""


@pytest.mark.parametrize(
    ("key", "state"),
    [
        ("a sentence with blanks and 5f1c9e0a7b3d2c4e6a8b0d1f", "there"),
        ("5f1c9e0a7b3d2c4e6a8b0d1f", "a key needs at least 32 random characters."),
        ("a sentence, with blanks and 5f1c9e0a7b3d2c4e6a8b0d1f", "a comma begins another key"),
    ],
)
def test_the_check_of_secrets_gives_one_verdict_for_each_use_of_a_key(tmp_path: Path, key: str, state: str) -> None:
    (tmp_path / "routes.toml").write_text(CONFIG)
    (tmp_path / "key").write_text(key)
    result = CliRunner().invoke(secrets, ["check", "--json", "-f", str(tmp_path)])
    found = {row["name"]: row["state"] for row in json.loads(result.stdout)["secrets"]}
    assert found.pop("password") == "there"
    assert [state in text for text in found.values()] == [True] * 3
    assert result.exit_code == (state != "there")
