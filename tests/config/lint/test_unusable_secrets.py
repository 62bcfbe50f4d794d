"""`esb check` reports a secret that exists but cannot be used, and shows nothing of it."""

import os
from pathlib import Path

import pytest
from esb_plugins.adapters.as2.peers import make_identity, to_pem
from esb_plugins.steps.pgp import SAMPLE
from support.as2_bus import certificate_of

from esb.cli.authoring.check import check_config
from esb.plugin.registry import load_plugins

HEAD = """esb = 2
defaults.owner = "a"
secrets.ours = "file:ours"
target.out.memory = "out"
"""
ROUTE = '[route.a]\nfrom = { memory = "in" }\nto = ["out"]\n'
AS2 = """bus.http = "127.0.0.1:2"
[route.a]
from = { as2 = "https://bolt.example/", us = "MILL", them = "BOLT", key = "secret:ours", certificate = "bolt.pem" }
to = ["out"]
"""
SFTP = """[route.a]
from = { sftp = "sftp://mill@bolt.example/in", key = "secret:ours", host_key = "SHA256:%s" }
to = ["out"]
""" % ("A" * 43)
LOGIN = 'auth.erp = { oauth2 = "https://login.example/token", id = "esb", private_key = "secret:ours" }\n'
USERS = {
    "as2": AS2,
    "sftp": SFTP,
    "oauth2": LOGIN + ROUTE,
    "encrypt": 'bus.encrypt = "secret:ours"\n' + ROUTE,
    "audit_key": 'bus.audit_key = "secret:ours"\n' + ROUTE,
    "hash": ROUTE + 'do = [{ read = "json" }, { hash = ["body.iban"], key = "secret:ours" }, { write = "json" }]',
    "pgp": ROUTE + 'do = [{ pgp_verify = "secret:ours" }]',
}
EACH_USER = [pytest.param(name, marks=[pytest.mark.gnupg] if name == "pgp" else []) for name in USERS]


def check(folder: Path, text: str) -> list:
    """Returns the errors, and the warnings about files."""
    (folder / "bolt.pem").write_bytes(certificate_of("BOLT"))
    (folder / "routes.toml").write_text(HEAD + text)
    problems = check_config(folder / "routes.toml", load_plugins())[1]
    return [problem for problem in problems if problem.severity == "error" or problem.code == "W511"]


@pytest.mark.parametrize("user", EACH_USER)
def test_a_secret_that_is_no_key_is_an_error_and_a_right_or_missing_one_is_not(tmp_path, user):
    assert check(tmp_path, USERS[user]) == []
    (tmp_path / "ours").write_text("hunter2")
    [problem] = check(tmp_path, USERS[user])
    assert (problem.code, problem.line) == ("E180", 3)
    assert problem.message.startswith('secret "ours"')
    assert "hunter2" not in str(problem)
    pem = to_pem(make_identity("MILL")).decode()
    (tmp_path / "ours").write_text(
        {"as2": pem, "sftp": pem, "oauth2": pem, "pgp": SAMPLE.files["secrets/bank_key"]}.get(user, "k" * 44)
    )
    assert check(tmp_path, USERS[user]) == []


@pytest.mark.parametrize(("content", "words"), [(b"0\x82hunter2", "it is not UTF-8"), (b"\n", "is empty")])
def test_any_secret_that_is_not_text_is_an_error(tmp_path, content, words):
    (tmp_path / "ours").write_bytes(content)
    [problem] = check(tmp_path, ROUTE)
    assert problem.code == "E180"
    assert words in problem.message
    assert "hunter2" not in str(problem)


def test_a_secret_that_only_the_user_of_the_bus_may_read_is_a_warning(tmp_path, monkeypatch):
    read_bytes = Path.read_bytes

    def refuse(path):  # root may read any file
        if path.name == "ours":
            raise PermissionError(13, "Permission denied")
        return read_bytes(path)

    (tmp_path / "ours").write_text("hunter2")
    monkeypatch.setattr(Path, "read_bytes", refuse)
    assert [(problem.code, problem.severity) for problem in check(tmp_path, ROUTE)] == [("W511", "warning")]


def test_a_pipe_is_left_for_the_bus(tmp_path):
    os.mkfifo(tmp_path / "ours")
    assert check(tmp_path, ROUTE) == []


def test_a_key_whose_passphrase_is_missing_here_is_not_judged(tmp_path):
    (tmp_path / "ours").write_text("locked")
    text = SFTP.replace("host_key", 'passphrase = "secret:phrase", host_key')
    assert check(tmp_path, 'secrets.phrase = "file:phrase"\n' + text) == []


def test_each_adapter_with_a_private_key_in_a_secret_checks_it():
    registry = load_plugins()
    adapters = [registry.get(kind, name) for kind in ("source", "target") for name in registry.names(kind)]
    unchecked = {item.name for item in adapters if item.private_keys and item.check_secret is None}
    assert unchecked == {"soap"}  # its keys are files, and only their passwords are secrets
