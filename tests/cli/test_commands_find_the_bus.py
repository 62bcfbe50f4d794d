"""A command means the same bus in every folder, without its key, and after a change of its address."""

import json
import os
import shlex
import stat
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from support.command_bus import CommandBus
from support.ports import free_port

from esb.admin.store import message_queries
from esb.cli import client, esb
from esb.engine.store.reader import open_reader
from esb.engine.store.sqlite.open_checks import lock_folder

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[bus]
name = "shop"
[secrets]
admin = "file:key"
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.orders]
from = { memory = "in" }
to = ["out"]
"""


def on_tcp(port: int) -> str:
    return CONFIG.replace("[bus]\n", f'[bus]\nadmin = "127.0.0.1:{port}"\nadmin_key = "secret:admin"\n')


@pytest.fixture
def shop(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> CommandBus:
    folder = tmp_path_factory.mktemp("in") / "shop"
    folder.mkdir()
    monkeypatch.chdir(folder.parent)
    (folder / "key").write_text("k" * 32)
    return CommandBus(folder, CONFIG)


def call(*words: str, file: str = "shop/routes.toml") -> Result:
    return CliRunner().invoke(esb, [*words, "-f", file], prog_name="esb")


def ask(*words: str, file: str = "shop/routes.toml") -> Any:
    result = call(*words, "--json", file=file)
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)


def test_a_relative_path_names_the_same_bus_and_store(shop: CommandBus) -> None:
    with shop.running():
        shop.accepted("orders", "{}")
        for file in ("shop/routes.toml", "shop", "shop/../" * 20 + "shop"):
            assert ask("status", file=file)["running"]
        ask("backup", "running")
        Path("shop/routes.toml").write_text(CONFIG + 'about = "changed"\n')
        ask("apply", ask("plan")["hash"])
        ask("rollback")
    ask("backup", "stopped")
    for name in ("running", "stopped"):
        with open_reader(Path(name)) as reader:
            assert reader.query(message_queries.routes)[0].came == 1
    assert "it was rolled back" in call("status").stdout
    assert not Path("shop/shop").exists()


def test_a_relative_path_finds_the_files_of_steps(shop: CommandBus) -> None:
    Path("shop/maps").mkdir()
    Path("shop/maps/a.xsl").write_text(
        '<stylesheet version="1.0" xmlns="http://www.w3.org/1999/XSL/Transform">'
        '<template match="/"><found xmlns=""/></template></stylesheet>'
    )
    Path("shop/routes.toml").write_text(CONFIG + 'do = [{ xslt = "maps/a.xsl" }]\n')
    Path("order.xml").write_text("<a/>")
    assert "<found" in call("send", "orders", "order.xml", "--dry").output


@pytest.mark.parametrize("workers", ["1", "2"])
def test_commands_need_no_key_beside_tcp_and_survive_a_changed_address(shop: CommandBus, workers: str) -> None:
    port = free_port()
    Path("shop/routes.toml").write_text(on_tcp(port))
    with shop.running("--workers", workers):
        Path("shop/key").unlink()
        assert shop.json("status")["running"]
        assert stat.S_IMODE(Path("shop/var/admin.sock").stat().st_mode) == 0o600
        with pytest.raises(urllib.error.HTTPError, match="401") as refused:
            urllib.request.urlopen(f"http://127.0.0.1:{port}/status")
        refused.value.close()
        Path("shop/routes.toml").write_text(on_tcp(free_port()))
        assert shop.json("status")["running"]
    assert not shop.json("status")["running"]


def test_a_rollback_passes_a_changed_admin_address(shop: CommandBus) -> None:
    with shop.running():
        first = shop.json("status")["hash"]
    Path("shop/routes.toml").write_text(on_tcp(free_port()))
    with shop.running():
        assert "until the next start" in shop.json("rollback")["disk"]
        assert shop.json("status")["hash"] == first


def test_a_bus_that_does_not_respond_is_not_called_stopped(shop: CommandBus, monkeypatch: pytest.MonkeyPatch) -> None:
    with shop.running():
        shop.accepted("orders", "{}")
    monkeypatch.setattr(client, "NO_RESPONSE_WAIT_S", 0)
    with lock_folder(shop.folder / "var"):
        for command in ("status", "waiting", "plan", "doctor"):
            assert f"runs as process {os.getpid()}" in shop.call(command).output
        assert shop.call("status").exit_code == 3
        assert len(shop.json("messages")["messages"]) == 1


def test_the_next_command_names_the_same_bus(shop: CommandBus) -> None:
    Path("my shop").symlink_to("shop")
    Path("shop/routes.prod.toml").touch()
    with shop.running():
        paused = call("pause", "target", "out", "--reason", "test", "--env", "prod", file="my shop")
        assert paused.stderr == "next: esb resume target out -f 'my shop' --env prod\n"
        assert CliRunner().invoke(esb, shlex.split(paused.stderr)[2:]).stdout == "resumed target out\n"
        ask("backup", "copy")
    Path("shop/var").rename("lost")
    assert call("restore", "copy", file="shop").stderr == "next: esb run, then esb resume bus (each with -f shop)\n"
