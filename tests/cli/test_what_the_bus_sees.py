"""Commands report the folders and secrets that the bus sees otherwise than its user."""

import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.bus_process import BusProcess
from support.command_bus import CommandBus
from support.waiting import block_until

from esb.admin.changes import secret_trial
from esb.cli import backup_restore
from esb.cli.config_files import load_config
from esb.config.dated_backups import identify_folder
from esb.plugin.secret_readers import reference_to

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
defaults.owner = "it@example.org"
target.shared = { file = "out" }
target.export = { file = "private/export" }
route.orders = { from = { memory = "orders" }, to = ["shared", "export"] }
"""
SECRETS = """
[secrets]
of_bus = "env:ONLY_OF_THE_BUS"
of_user = "env:ONLY_OF_THE_USER"
missing = "file:secrets/erp"
"""


@contextmanager
def running_with_private_folder(bus: CommandBus, *words: str) -> Iterator[BusProcess]:
    """Runs a bus that has a file system of its own at `private`, as PrivateTmp gives it."""
    if not shutil.which("unshare") or subprocess.run(["unshare", "--mount", "true"], check=False).returncode:
        pytest.skip("it needs the right to mount")
    (bus.folder / "private").mkdir()
    esb = str(Path(sys.executable).with_name("esb"))
    command = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs tmpfs private && exec "$@"', "sh", esb, "run", *words]
    process = BusProcess(bus.folder, command, fork=False)
    process.start()
    try:
        block_until(lambda: (bus.folder / "var" / "admin.sock").exists() and bus.runs())
        yield process
    finally:
        process.stop()


@pytest.mark.parametrize("words", [(), pytest.param(("--workers", "2"), marks=pytest.mark.soak)])
def test_a_folder_that_only_the_bus_sees_is_a_problem_and_gets_no_backup(tmp_path, monkeypatch, words):
    bus = CommandBus(tmp_path, CONFIG)
    with running_with_private_folder(bus, *words) as process:
        assert [(item["component"], item["code"]) for item in bus.json("status")["problems"]] == [
            ("target.export", "S588")
        ]
        refused = bus.call("backup", str(tmp_path / "private" / "monday"))
        assert (refused.exit_code, "S588" in refused.stderr) == (1, True)
        assert not Path(f"/proc/{process.process.pid}/root{tmp_path}/private/monday").exists()
        assert bus.call("backup", str(tmp_path / "monday")).exit_code == 0

        (tmp_path / "routes.toml").write_text(CONFIG.replace('{ file = "out" }', '{ file = "private/new" }'))
        (warning,) = [note["text"] for note in bus.json("plan")["notes"] if "S588" in note["text"]]
        assert warning.startswith(f"S588 target shared: {tmp_path}/private/new is in a private")

        # A command within the same service sees the folder.
        inside = Path(f"/proc/{process.process.pid}/root{tmp_path}/private/tuesday")
        monkeypatch.setattr(backup_restore, "identify_folder", lambda place: identify_folder(inside))
        unseen = bus.call("backup", str(tmp_path / "private" / "tuesday"))
        assert inside.is_dir()
        assert (unseen.exit_code, "does not exist here" in unseen.stderr) == (0, True)


def test_a_source_in_a_private_folder_is_a_problem(tmp_path):
    text = CONFIG.replace("private/export", "export").replace('memory = "orders"', 'file = "private"')
    bus = CommandBus(tmp_path, text)
    with running_with_private_folder(bus):
        status = bus.json("status")
    assert [item["component"] for item in status["problems"] if "S588" in item["command"]] == ["route.orders"]
    assert "S588" not in str(status.get("information"))


def test_a_private_folder_between_two_routes_is_a_problem(tmp_path):
    second = 'route.second = { from = { file = "private/export" }, to = ["shared"] }'
    bus = CommandBus(tmp_path, f"{CONFIG}{second}\n")
    with running_with_private_folder(bus):
        status = bus.json("status")
    components = sorted(item["component"] for item in status["problems"] if item["code"] == "S588")
    assert components == ["route.second", "target.export"]
    assert "The files of target export are lost" in str(status)


def test_a_backup_on_another_machine_succeeds_with_a_warning(tmp_path, monkeypatch):
    response = {"backup": "/elsewhere/monday", "bytes": 1, "deleted": [], "next": "esb status"}
    monkeypatch.setattr(backup_restore, "call_api", lambda *request: response)
    done = CommandBus(tmp_path, CONFIG).call("backup", "/elsewhere/monday")
    assert (done.exit_code, "! /elsewhere/monday does not exist here" in done.stderr) == (0, True)


@pytest.mark.parametrize("words", [(), pytest.param(("--workers", "2"), marks=pytest.mark.soak)])
def test_a_plan_tries_new_secrets_as_the_bus_or_else_as_the_command(tmp_path, monkeypatch, words):
    def list_unreadable() -> list[str]:
        return [note["secret"] for note in bus.json("plan")["notes"] if "secret" in note]

    bus = CommandBus(tmp_path, CONFIG)
    monkeypatch.setenv("ONLY_OF_THE_BUS", "value of the bus")
    with bus.running(*words):
        monkeypatch.delenv("ONLY_OF_THE_BUS")
        monkeypatch.setenv("ONLY_OF_THE_USER", "value of the user")
        (tmp_path / "routes.toml").write_text(CONFIG + SECRETS)
        applied = bus.call("apply", "--yes")
        assert applied.exit_code != 0 and 'E180 secret "of_user"' in applied.stderr
        assert len(bus.json("history")["changes"]) == 1
        warned = [line.split('"')[1] for line in applied.stdout.splitlines() if line.startswith("! E180 secret")]
        assert warned == ["of_user", "missing"]
        assert "value of the" not in applied.output
    assert list_unreadable() == ["of_bus", "missing"]


def test_a_vault_that_does_not_respond_does_not_hold_up_a_plan(tmp_path, monkeypatch):
    answer = threading.Event()
    config, _ = load_config(CommandBus(tmp_path, CONFIG).folder / "routes.toml")
    config = replace(config, secrets={"erp": reference_to("vault:erp", lambda name: str(answer.wait()))})
    monkeypatch.setattr(secret_trial, "READ_TIMEOUT_S", 0.0)
    (note,) = secret_trial.try_as_bus(config, ["erp"])
    answer.set()
    assert 'secret "erp" gave no value within 0 s' in note["text"]
