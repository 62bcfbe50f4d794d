"""systemd learns when the bus is ready, how it is doing, and whether another start can succeed."""

import asyncio
import errno
import json
import re
import shlex
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from support.bus_process import ESB, BusProcess, is_open, typed
from support.paths import ROOT
from support.ports import free_port
from support.service_manager import NotifySocket, notify_socket
from support.waiting import until

from esb.cli.output import CommandError, as_command_errors
from esb.cli.service_manager import ServiceManager, take_service_manager
from esb.cli.start_faults import reporting_faults
from esb.engine.store.sqlite.open_checks import lock_folder

UNIT = (ROOT / "deploy/esb.service").read_text()
BASE = """esb = 2
defaults.owner = "a@example.org"
target.out.file = "out"
route.orders = { from = { memory = "orders" }, to = ["out"] }
"""
VAULT = """
from esb import SecretMissing, hook

def read(name):
    raise SecretMissing("the vault does not respond")

@hook
def esb_secrets():
    return {"vault": read}
"""
PLUGINS = {"vault": VAULT, "eager": f"raise ConnectionRefusedError\n{VAULT}", "mistyped": f"imprt os\n{VAULT}"}
FROM_VAULT = 'bus.plugins = "vault"\nsecrets.key = "vault:key"\n'
BROKER = 'bus.homes = false\nbus.broker = "amqp://127.0.0.1:CLOSED/"\nbus.broker_user = "esb"\nbus.broker_password = "secret:key"\n'


@pytest.fixture
def systemd() -> Iterator[NotifySocket]:
    with notify_socket() as receiver:
        yield receiver


def make_bus(folder: Path, lines: str, address: str, workers: int = 1) -> BusProcess:
    folder.mkdir(exist_ok=True)
    (folder / "routes.toml").write_text(BASE + lines.replace("CLOSED", str(free_port())))
    for name, code in PLUGINS.items():
        (folder / name).mkdir()
        (folder / name / "vault.py").write_text(code)
    (folder / "broken.pem").write_text("no certificate")
    command = [*ESB, "run", "-f", str(folder / "routes.toml"), "--workers", str(workers)]
    return BusProcess(folder, command, {"NOTIFY_SOCKET": address})


async def run_to_end(bus: BusProcess) -> int:
    bus.start()
    assert bus.process is not None
    try:
        await until(lambda: bus.process is not None and bus.process.poll() is not None, seconds=90)
    finally:
        code = bus.stop()
    return code


def is_retried(code: int) -> bool:
    return str(code) not in re.findall(r"(?m)^RestartPreventExitStatus=(.*)", UNIT)[0].split()


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2])
async def test_the_bus_is_ready_when_its_port_is_open_and_sighup_stops_it(
    tmp_path: Path, systemd: NotifySocket, workers: int
) -> None:
    port = free_port()
    lines = f'bus.http = "127.0.0.1:{port}"\nroute.web = {{ from = {{ http = "POST /web" }}, to = ["out"] }}\n'
    bus = make_bus(tmp_path, lines, systemd.address, workers)
    bus.start()
    try:
        await until(lambda: "READY=1" in systemd.read(), seconds=90)
        assert is_open(port)
        assert systemd.status() == "2 routes (orders, web), 0 problems"
        assert bus.process is not None
        bus.process.send_signal(signal.SIGHUP)
        await until(lambda: "STOPPING=1" in systemd.read())
        assert await asyncio.to_thread(bus.process.wait, 60) == 0
    finally:
        bus.stop()
    assert systemd.read().count("READY=1") == 1


@pytest.mark.slow
async def test_a_reload_applies_the_files_or_fails_and_the_line_follows(tmp_path: Path, systemd: NotifySocket) -> None:
    [line] = re.findall(r"(?m)^ExecReload=.* /opt/esb/bin/esb (.*)", UNIT)
    reload = shlex.split(line.replace("/etc/esb", str(tmp_path)))
    with socket.create_server(("127.0.0.1", 0)) as taken:
        lines = f'bus.http = "127.0.0.1:{taken.getsockname()[1]}"\n'
        lines += 'route.web = { from = { http = "POST /web" }, to = ["out"] }\n'
        async with make_bus(tmp_path, lines, systemd.address).running() as bus:
            await until(lambda: "READY=1" in systemd.read())
            assert systemd.status() == "2 routes (orders, web), 1 problem: esb status"
            assert (await typed(tmp_path, *reload))[0] == 0, "nothing has changed"
            bus.table.write_text(BASE + "nonsense = 1\n")
            assert (await typed(tmp_path, *reload))[0] == 2
            bus.table.write_text(BASE + lines + 'route.zone = { from = { memory = "zone" }, to = ["out"] }\n')
            code, output = await typed(tmp_path, *reload)
            assert code == 0, output
            await until(lambda: systemd.status().startswith("3 routes (orders, web, zone), "), seconds=90)


def admin_tls(file: str) -> str:
    lines = 'secrets.key = "env:PATH"\nbus.admin = "127.0.0.1:CLOSED"\nbus.admin_key = "secret:key"\n'
    return lines + f'bus.admin_tls = {{ cert = "{file}", key = "{file}" }}\n'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lines", "workers", "reason", "expected"),
    [
        ("nonsense = 1\n", 1, "E110", 2),
        ('include = ["mistyped.toml"]\n', 1, "E103", 2),
        (admin_tls("broken.pem"), 1, "E731", 2),
        (f'bus.data = "{"long" * 30}"\n', 1, "S585", 2),
        (FROM_VAULT + 'bus.encrypt = "secret:key"\n', 1, "E180", 75),
        (FROM_VAULT + 'bus.admin_key = "secret:key"\n', 1, "E180", 75),
        (FROM_VAULT + BROKER, 2, "E180", 75),
        (FROM_VAULT.replace('"vault"', '"eager"'), 1, "E170", 75),
        (FROM_VAULT.replace('"vault"', '"mistyped"'), 1, "E170", 2),
        ('secrets.key = "file:../share/key"\nbus.encrypt = "secret:key"\n', 1, "E180", 75),
        ('include = ["../share/more.toml"]\n', 1, "E103", 75),
        (admin_tls("../share/admin.pem"), 1, "E731", 75),
    ],
    ids=range(12),
)
@pytest.mark.soak(ci_step=5)
async def test_only_a_fault_that_cannot_pass_ends_the_retries(
    tmp_path: Path, systemd: NotifySocket, lines: str, workers: int, reason: str, expected: int
) -> None:
    bus = make_bus(tmp_path / "etc", lines, systemd.address, workers)
    code = await run_to_end(bus)
    assert (code, is_retried(code)) == (expected, expected != 2), bus.tail()
    assert reason in bus.tail()
    assert "READY=1" not in systemd.read()


@pytest.mark.slow
async def test_without_a_manager_a_missing_secret_keeps_its_exit_code(tmp_path: Path) -> None:
    assert await run_to_end(make_bus(tmp_path, FROM_VAULT + 'bus.encrypt = "secret:key"\n', "")) == 2


@pytest.mark.slow
@pytest.mark.parametrize("obstacle", ["lock", "port"])
async def test_a_locked_store_or_a_taken_admin_port_is_retried(
    tmp_path: Path, systemd: NotifySocket, obstacle: str
) -> None:
    with ExitStack() as stack:
        port = stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
        if obstacle == "lock":
            stack.enter_context(lock_folder(tmp_path / "var"))
        lines = f'secrets.key = "env:PATH"\nbus.admin = "127.0.0.1:{port}"\nbus.admin_key = "secret:key"\n'
        bus = make_bus(tmp_path, lines, systemd.address)
        assert await run_to_end(bus) == {"lock": 3, "port": 1}[obstacle], bus.tail()
    assert is_retried(1) and is_retried(3)
    assert "READY=1" not in systemd.read()


@pytest.mark.slow
async def test_the_start_fails_if_no_worker_can_start(tmp_path: Path, systemd: NotifySocket) -> None:
    bus = make_bus(tmp_path, "", systemd.address, workers=2)
    (tmp_path / "routes.toml").write_text(BASE + 'bus.plugins = "vault"\n')
    (tmp_path / "vault/vault.py").write_text('import os, sys\nif "--worker" in sys.argv:\n    os._exit(1)\n')
    assert await run_to_end(bus) == 75, bus.tail()
    assert "no worker has started" in bus.tail()


def code_of_invalid(file: Path, systemd: NotifySocket) -> int:
    with pytest.raises(CommandError) as raised, reporting_faults(ServiceManager(systemd.address), file):
        raise CommandError("E232 file not found\nsecond line", 2)
    assert systemd.status() == "E232 file not found"
    return raised.value.code


@pytest.mark.parametrize(
    ("line", "link"),
    [('include = ["../share/*/*.toml"]', ""), ('bus.plugins = "../share"', ""), ("", "contracts"), ("", "maps/a.xsl")],
)
def test_an_error_is_retried_until_the_share_is_there(
    tmp_path: Path, systemd: NotifySocket, line: str, link: str
) -> None:
    file = tmp_path / "etc/routes.toml"
    assert code_of_invalid(file, systemd) == 75, "the configuration itself is on the share"
    (tmp_path / "etc/maps").mkdir(parents=True)
    file.write_text(line)
    (tmp_path / "etc/.#routes.toml").symlink_to("lock of an editor")
    if link:
        (tmp_path / "etc" / link).symlink_to(tmp_path / "share")
    assert code_of_invalid(file, systemd) == 75
    (tmp_path / "share").mkdir()
    assert code_of_invalid(file, systemd) == 75, "an empty mount point"
    (tmp_path / "share/file").touch()
    assert code_of_invalid(file, systemd) == 2


@pytest.mark.parametrize(("data", "expected"), [("var", 2), ("../volume/esb", 3)])
def test_a_store_in_the_read_only_configuration_is_a_mistake(
    tmp_path: Path, systemd: NotifySocket, monkeypatch: pytest.MonkeyPatch, data: str, expected: int
) -> None:
    def refuse(path: Path, **options: object) -> None:
        raise OSError(errno.EROFS, "Read-only file system", str(path))

    file = tmp_path / "routes.toml"
    file.touch()
    monkeypatch.setattr(Path, "mkdir", refuse)
    manager = ServiceManager(systemd.address)
    with (
        pytest.raises(CommandError) as raised,
        reporting_faults(manager, file),
        as_command_errors(),
        lock_folder(tmp_path / data),
    ):
        pass
    assert raised.value.code == expected


async def test_a_start_is_extended_while_it_works_and_no_longer(systemd: NotifySocket) -> None:
    def has_worked_long() -> bool:
        end = time.process_time() + 0.05
        while time.process_time() < end:
            pass
        return systemd.read().count("EXTEND_TIMEOUT_USEC=300000000") >= 3

    manager = ServiceManager(systemd.address)
    with manager.extending_start(check_s=0.05):
        await until(has_worked_long)
        manager.report_ready("running")
        await until(lambda: all(thread.name != "start" for thread in threading.enumerate()))


def test_a_report_that_was_not_received_is_sent_with_the_next(tmp_path: Path) -> None:
    manager = ServiceManager(str(tmp_path / "notify"))
    manager.report_ready("running")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(str(tmp_path / "notify"))
        manager.report_status("one\nMAINPID=1")
        assert receiver.recv(100) == b"READY=1\nSTATUS=one\\nMAINPID=1"


@pytest.mark.parametrize("has_watchdog", [False, True])
def test_the_socket_is_hidden_from_programs_unless_a_plugin_serves_a_watchdog(
    monkeypatch: pytest.MonkeyPatch, has_watchdog: bool
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", "@unused")
    if has_watchdog:
        monkeypatch.setenv("WATCHDOG_USEC", "1000000")
    assert take_service_manager().is_listening
    assert ("NOTIFY_SOCKET" in subprocess.check_output(["env"], text=True)) == has_watchdog


NOISY = """
import logging
from esb import hook

def read(name):
    log = logging.getLogger("esb")
    log.info("calm")
    log.warning("loud", exc_info=ValueError("first\\nsecond"))
    raise ValueError

@hook
def esb_secrets():
    return {"vault": read}
"""


@pytest.mark.slow
@pytest.mark.parametrize(("form", "is_journal"), [("text", True), ("json", True), ("json", False)])
async def test_each_line_has_its_priority_only_in_the_journal(tmp_path: Path, form: str, is_journal: bool) -> None:
    bus = make_bus(tmp_path, FROM_VAULT + f'bus.encrypt = "secret:key"\nbus.log = "{form}"\n', "")
    (tmp_path / "vault/vault.py").write_text(NOISY)
    bus.log.touch()
    state = (bus.log if is_journal else bus.table).stat()
    await run_to_end(BusProcess(tmp_path, env={"JOURNAL_STREAM": f"{state.st_dev}:{state.st_ino}"}))
    lines = bus.tail().splitlines()
    if not is_journal:
        assert [json.loads(line)["message"] for line in lines[:2]] == ["calm", "loud"]
        assert lines[2].startswith("E180")
        return
    warnings = 3 if form == "text" else 1
    assert [line[:3] for line in lines] == ["<6>", *["<4>"] * warnings, "<3>"]
    assert form == "text" or json.loads(lines[1][3:])["message"] == "loud"


@pytest.mark.slow
async def test_an_early_warning_and_a_crash_have_their_priority(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        lines = f'bus.admin = "127.0.0.1:{taken.getsockname()[1]}"\nbus.admin_key = "secret:key"\n'
        bus = make_bus(tmp_path, f'bus.plugins = "vault"\nsecrets.key = "env:PATH"\n{lines}', "")
        (tmp_path / "vault/vault.py").write_text(f'import logging\nlogging.getLogger("own").warning("early")\n{VAULT}')
        bus.log.touch()
        state = bus.log.stat()
        await run_to_end(BusProcess(tmp_path, env={"JOURNAL_STREAM": f"{state.st_dev}:{state.st_ino}"}, fork=False))
    logged = bus.log.read_text().splitlines()
    assert logged[0] == "<4>early"
    assert logged[-1].startswith("<3>OSError")
    assert [line for line in logged if not line.startswith("<")] == []
