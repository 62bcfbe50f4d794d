"""`esb plugin check` reads back what a codec writes, tries one rule, and reaches a server that the author names."""

import asyncio
import json
import socket

import pytest
from support.dry_runs import run_command

from esb import serve_streams
from esb.cli.plugin_templates import render_plugin
from esb.testing.plugin_checks.observer import _describe_socket
from esb.testing.plugin_checks.odd_trees import find_loss

pytestmark = pytest.mark.slow


def write(folder, kind, old="", new=""):
    for name, text in render_plugin(kind, "mine").items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text.replace(old, new))
    return str(folder / ("esb_mine" if kind == "broker" else "mine.py"))


@pytest.mark.parametrize(
    ("given", "read", "loss"),
    [
        ({"a": 1, "b": True, "c": None}, {"rows": [{"a": "1", "b": "true"}]}, ""),
        ({"a": [1, 2]}, {"a": "[1, 2]"}, "the value '1' is gone"),
        ({"a": 0}, {}, "the value '0' is gone"),
        ({"Key": "p"}, {"key": "p"}, "the key 'key' is new"),
    ],
)
def test_a_value_may_become_a_text_but_not_vanish(given, read, loss):
    assert find_loss(given, read, None) == loss


@pytest.mark.parametrize(
    ("kind", "old", "new", "rule", "said"),
    [
        ("codec", "KEY.fullmatch(key) and VALUE.fullmatch(value)", "KEY.fullmatch(key)", "ANY TREE", "is gone"),
        ("step", 'self._field: "mine"', 'self._field: message.body["id"]', "lacks a value", "KeyError"),
    ],
)
def test_one_rule_is_tried_and_names_the_fault(tmp_path, kind, old, new, rule, said):
    code, output = run_command("plugin", "check", write(tmp_path, kind, old, new), "--rule", rule)
    [line] = output.splitlines()
    assert (code, line.startswith("BROKEN"), said in line) == (1, True, True)


def test_a_choice_of_nothing_is_refused(tmp_path):
    (tmp_path / "server.toml").write_text("")
    for words in (("--rule", "no such rule"), ("--server", str(tmp_path / "server.toml"))):
        assert run_command("plugin", "check", "codec:json", *words)[0] == 2


@pytest.mark.parametrize(("answer", "exit_code"), [("stored", 0), ("refused", 1)])
async def test_a_target_is_checked_at_the_server_that_is_named(tmp_path, monkeypatch, answer, exit_code):
    commands = set()

    async def serve(reader, writer):
        while line := await reader.readline():
            request = json.loads(line)
            commands.add(request["command"])
            result = request["password"] == "of-the-server" if request["command"] == "login" else answer
            writer.write(json.dumps({"number": request["number"], "result": result}).encode() + b"\n")

    monkeypatch.setenv("MINE", "of-the-server")
    async with serve_streams(serve) as address:
        file = tmp_path / "server.toml"
        target = f'mine = "{address}"\nqueue = "q"\npassword = "secret:mine"\nread_back = false\n'
        file.write_text(target + '[secrets]\nmine = "env:MINE"')
        words = ("plugin", "check", write(tmp_path, "broker"), "--server", str(file))
        code, output = await asyncio.to_thread(run_command, *words)
    assert (code, commands) == (exit_code, {"login", "put"}), output
    assert "ok\ttarget mine\ta refused login" in output and "source mine" not in output


def test_a_socket_that_stays_open_is_named_by_its_address():
    with socket.create_server(("127.0.0.1", 0)) as port, socket.create_connection(port.getsockname()) as client:
        address = f"127.0.0.1:{port.getsockname()[1]}"
        assert list(map(_describe_socket, (port, client))) == [f"a socket at {address}", f"a socket to {address}"]
