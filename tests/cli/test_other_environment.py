"""Environments that share a folder do not get each other's messages, and commands say which one runs."""

import shutil
from pathlib import Path

import pytest
from support.command_bus import CommandBus
from support.ports import free_port
from support.waiting import block_until

from esb.admin.changes.environment_switch import refuse_other_addresses
from esb.cli.config_files import load_config
from esb.errors import ConfigError

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
defaults.owner = "tests@example.org"
defaults.safe_to_repeat = true
connection.share.file = "dev"
connection.db.sql = "sqlite:///shop.db"
lookup.one = { connection = "db", sql = "SELECT 1 AS k, 2 AS v", key = "k" }
target.erp = { connection = "share", path = "out", name = "{message.id}" }
target.idle.file = "idle"
route.orders = { from = { memory = "in" }, to = ["erp"] }
"""
PROD = 'connection.share.file = "prod"\nconnection.db.sql = "sqlite:///shop.db"\n'


@pytest.fixture
def bus(tmp_path: Path) -> CommandBus:
    (tmp_path / "routes.prod.toml").write_text(PROD + 'target.erp.paused = "maintenance"')
    (tmp_path / "routes.live.toml").write_text(PROD + 'target.erp.timeout = "9s"')
    (tmp_path / "routes.other.toml").write_text(PROD + 'target.idle.file = "other"')
    return CommandBus(tmp_path, CONFIG)


def test_waiting_deliveries_go_to_other_addresses_only_when_asked(bus: CommandBus, monkeypatch) -> None:
    def start(environment: str) -> None:
        with monkeypatch.context() as patch:
            patch.setenv("ESB_ENV", environment)
            refuse_other_addresses(*load_config(bus.folder))

    with bus.running("--env", "prod"):
        bus.accepted("orders", "1")
    with pytest.raises(ConfigError, match=r"other addresses: erp.*--env prod"):
        start("")
    shutil.rmtree(bus.folder / "var" / "last-good")  # the store knows its environment too
    start("prod")
    start("live")
    with pytest.raises(ConfigError, match="other addresses: idle"):
        start("other")
    monkeypatch.setattr("esb.cli.run.configure_logging", lambda *_: None)
    for workers in "12":
        refused = bus.call("run", "--workers", workers)
        assert refused.exit_code == 2 and "S574" in refused.stderr
    with bus.running("--switch-env") as process:
        back = bus.call("rollback")
        assert back.exit_code != 0 and "S574" in back.stderr and "--env prod" in back.stderr
        block_until(lambda: list(bus.folder.glob("dev/out/[!.]*")))
    assert "no environment in place of the environment prod" in process.tail()
    assert "is removed" not in process.tail()


def test_another_database_or_table_is_another_address_but_a_password_is_not(bus: CommandBus, monkeypatch) -> None:
    target = 'target.db = { sql = "postgresql://u@127.0.0.1:PORT/a", table = "t", paused = "later" }\n'
    (bus.folder / "routes.toml").write_text(
        CONFIG.replace('["erp"]', '["db"]') + target.replace("PORT", str(free_port()))
    )
    with bus.running():
        bus.accepted("orders", '{"a": 1}')
    monkeypatch.setenv("ESB_ENV", "prod")
    for change in ('sql = "postgresql://u@127.0.0.1/b"', 'table = "u"'):
        (bus.folder / "routes.prod.toml").write_text(f"target.db.{change}")
        with pytest.raises(ConfigError, match="other addresses: db. Hint: leave out --env"):
            refuse_other_addresses(*load_config(bus.folder))
    (bus.folder / "routes.prod.toml").write_text('secrets.db = "env:DB"\ntarget.db.password = "secret:db"')
    refuse_other_addresses(*load_config(bus.folder))


def test_a_restored_backup_keeps_its_environment_also_without_waiting_messages(bus: CommandBus, monkeypatch) -> None:
    with bus.running("--env", "prod"):
        bus.json("backup", str(bus.folder / "backup"), "--env", "prod")
    monkeypatch.setenv("ESB_ENV", "")
    for file in bus.folder.glob("var/*.db*"):
        file.unlink()
    (bus.folder / "var" / "last-good" / "environment").write_text("")
    bus.json("restore", str(bus.folder / "backup"))
    with pytest.raises(ConfigError, match="S574.*no environment in place of the environment prod.*: erp"):
        refuse_other_addresses(*load_config(bus.folder))


def test_commands_name_the_running_environment_and_try_each_connection(bus: CommandBus) -> None:
    other = "the bus runs with the environment prod, but this command has the environment live"
    with bus.running("--env", "prod"):
        for words in (["status"], ["probe", "share"], ["plan", "--all-nodes"], ["apply", "--all-nodes", "--yes"]):
            result = bus.call(*words, "--env", "live")
            assert other in result.stderr and bool(result.exit_code) == ("--all-nodes" in words)
        assert bus.call("probe", "share", "--env", "prod").stderr == "environment prod\n"
        assert bus.json("probe", "share")["ok"] is True
        assert bus.call("probe", "db").exit_code == 1
        (bus.folder / "shop.db").touch()
        assert bus.json("probe", "db")["ok"] is True
        shutil.rmtree(bus.folder / "prod", ignore_errors=True)
        (bus.folder / "prod").touch()
        assert bus.call("probe", "share").exit_code == 1
        assert "{source.correlation_id}" in bus.call("trace", "corr-17").stderr
