"""Plugins that misbehave in a real process: one message fails, the bus and the other routes go on."""

import asyncio
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from support import forked
from support.bus_process import ESB, BusProcess, is_open
from support.faulty_bus import FILES, ORDERS, OUT, comes_to, ended, make, post, running, sums, taken
from support.paths import SUPPORT
from support.waiting import until

pytestmark = pytest.mark.slow

PLUGIN = SUPPORT / "faulty_plugin.py"
ERRORS = ["SystemExit", "KeyboardInterrupt", "GeneratorExit", "RecursionError"]
STEP = """
[route.step]
from = { http = "POST /step" }
do = [{ faulty = "" }]
to = ["out"]
"""
TARGET = """
[target.odd]
faulty = ""
timeout = "300ms"
concurrency = 4
retry = "quick"
[route.target]
from = { http = "POST /target" }
to = ["odd"]
[retry.quick]
fault = { attempts = 2 }
unknown = { as = "park" }
"""
SOURCE = "\n".join(f'[route.from-{word.lower()}]\nfrom = {{ faulty = "{word}" }}\nto = ["out"]' for word in ERRORS)


def make_faulty(folder: Path, text: str, bus: str = "") -> int:
    """A configuration with the plugin beside it."""
    (folder / "adapters").mkdir()
    shutil.copy(PLUGIN, folder / "adapters" / "faulty.py")
    (folder / "adapters" / "faulty.py").chmod(0o600)
    return make(folder, OUT + text, bus=f'plugins = "adapters"\nstep_timeout = "300ms"\n{bus}')


async def test_the_bus_survives_any_exception_of_a_step_a_target_or_a_source(tmp_path: Path) -> None:
    port = make_faulty(tmp_path, ORDERS + STEP + TARGET + SOURCE)
    running_bus = BusProcess(tmp_path)
    async with running(running_bus, port):
        for error in ERRORS:
            assert await post(port, error.encode(), "/step") == 202
            assert await post(port, error.encode(), "/target") == 202
            assert await post(port, f"good {error}".encode(), "/step") == 202
            assert await post(port, f"good {error}".encode(), "/target") == 202
        await until(lambda: len(taken(tmp_path)) == len(ERRORS), "the good ones are delivered")
        await comes_to(running_bus, "messages", "quarantined", len(ERRORS))
        await comes_to(running_bus, "deliveries", "parked", len(ERRORS))
        await comes_to(running_bus, "deliveries", "delivered", 2 * len(ERRORS))
        assert (await sums(running_bus))["quarantined"] == len(ERRORS), "one message each"
        _, status = await running_bus.ask("/status")
        down = [item["component"] for item in status["problems"] if item["state"] == "down"]
        assert sorted(down) == sorted(f"route.from-{error.lower()}" for error in ERRORS)
        assert running_bus.stop() == 0


async def test_a_step_that_spins_or_sleeps_is_stopped_and_the_others_go_on(tmp_path: Path) -> None:
    port = make_faulty(tmp_path, ORDERS + STEP + TARGET)
    running_bus = BusProcess(tmp_path)
    async with running(running_bus, port):
        for deed in ("spin", "sleep"):
            bad = asyncio.ensure_future(post(port, deed.encode(), "/step"))
            assert await post(port, deed.encode()) == 202
            assert await bad == 202
        assert await post(port, b"hang", "/target") == 202
        assert await post(port, b"good", "/target") == 202
        assert await post(port, b"good") == 202
        await until(lambda: len(taken(tmp_path)) == 3, "the other route's are delivered")
        await comes_to(running_bus, "messages", "quarantined", 2)
        await comes_to(running_bus, "deliveries", "parked", 1)
        await comes_to(running_bus, "deliveries", "delivered", 4)
        assert (await sums(running_bus))["quarantined"] == 2
        assert running_bus.tail(200).count("blocked the event loop for") >= 2, "the watchdog reports each"
        assert running_bus.stop() == 0


async def test_a_target_that_holds_the_loop_is_named_and_ends_the_process(tmp_path: Path) -> None:
    """No signal stops code in C that never returns. The next start counts it as a crash (R15)."""
    port = make_faulty(tmp_path, ORDERS + TARGET)
    soon = "import sys, esb.plugin.watchdog as w; w.KILL_AFTER_S = 2.0; from esb.cli import main; sys.argv[0] = 'esb'; main()"
    running_bus = BusProcess(tmp_path, [sys.executable, "-c", soon, "run", "-f", "routes.toml"])
    async with running(running_bus, port):
        assert await post(port, b"hold", "/target") in (202, None)
        assert await ended(running_bus) == 70
        assert "the loop is blocked for" in running_bus.tail()
        assert "time.sleep(60)" in running_bus.tail(), "with the line it stands in"
        assert "code of target odd" in running_bus.tail()
    running_bus = BusProcess(tmp_path)
    async with running(running_bus, port):
        _, status = await running_bus.ask("/status")
        paused = {item["name"]: item["paused"] for item in status["targets"]}
        assert "could not be stopped" in paused["odd"], "R18: the next start opens it paused"
        assert paused["out"] == ""
        assert await post(port, b"x") == 202
        await until(lambda: taken(tmp_path) == [b"x"], "the others go on")
        assert running_bus.stop() == 0


async def test_a_plugin_that_changes_the_state_of_the_process_does_not_stop_the_bus(tmp_path: Path) -> None:
    port = make_faulty(tmp_path, FILES + ORDERS + STEP)
    (tmp_path / "drop").mkdir()
    running_bus = BusProcess(tmp_path, [*ESB, "run", "-f", "routes.toml"])
    async with running(running_bus, port):
        assert await post(port, b"litter", "/step") == 202
        assert await post(port, b"x" * 100_000) == 202
        (tmp_path / "drop" / "a.txt").write_text("file")
        await until(lambda: len(taken(tmp_path)) == 3, "everything arrives where the table says")
        await until(lambda: (tmp_path / "drop" / "done" / "a.txt").exists(), "the file is put away")
        assert (await sums(running_bus))["accepted"] == 3
        assert running_bus.stop() == 0
    async with running(BusProcess(tmp_path), port) as again:
        assert (await sums(again))["accepted"] == 3


@pytest.mark.parametrize("where", ["step-http", "split-file", "target"])
async def test_a_message_that_kills_the_process_is_set_aside_after_three_crashes(tmp_path: Path, where: str) -> None:
    """A kill by the kernel for lack of memory looks the same, and must not repeat for ever either (R15)."""
    step = 'do = [{ faulty = "" }]\nto = ["out"]'
    rows = 'do = [{ read = "csv" }, { split = "rows" }, { faulty = "" }, { write = "json" }]\nonce_for = "12h"\nto = ["out"]'
    text = {
        "step-http": ORDERS.replace('to = ["out"]', step),
        "split-file": ORDERS + FILES.replace('to = ["out"]', rows),
        # Where an unknown outcome is parked, the first death does it (R16).
        "target": ORDERS + TARGET.replace('unknown = { as = "park" }\n', ""),
    }[where]
    port = make_faulty(tmp_path, text)
    running_bus = BusProcess(tmp_path)
    (tmp_path / "drop").mkdir()
    if "file" in where:
        (tmp_path / "drop" / "poison.txt").write_text("die here\n1\ndie\n" if "split" in where else "die")
    for death in range(3):
        running_bus.start()
        if where == "step-http" or (where == "target" and death == 0):
            await until(lambda: is_open(port), "it listens")
            assert await post(port, b"die", "/target" if where == "target" else "/orders") in (None, 202)
        assert await ended(running_bus) == -signal.SIGKILL, running_bus.tail()
    async with running(running_bus, port):
        assert await post(port, b"good") == 202
        await until(lambda: b"good" in taken(tmp_path), "the others go on")
        if where == "step-http":
            assert await post(port, b"die") == 422
        elif where == "target":
            await comes_to(running_bus, "deliveries", "parked", 1)
        else:
            bad = tmp_path / "drop" / "bad"
            await until(lambda: (bad / "poison.txt").exists(), "the file is put aside")
            assert "poison: the process died 3 times" in (bad / "poison.txt.reason.txt").read_text()
        assert running_bus.stop() == 0


async def test_removing_a_target_or_a_route_loses_no_waiting_message(tmp_path: Path) -> None:
    away = '[target.away]\nhttp = "POST http://127.0.0.1:9/"\n'
    route = '[route.old]\nfrom = { http = "POST /old" }\nto = ["away"]\n'
    port = make(tmp_path, OUT + ORDERS + away + route)
    whole = (tmp_path / "routes.toml").read_text()
    running_bus = BusProcess(tmp_path)
    async with running(running_bus, port):
        assert await post(port, b"waits", "/old") == 202
        assert running_bus.stop() == 0
    (tmp_path / "routes.toml").write_text(whole.replace(away, "").replace(route, ""))
    async with running(running_bus, port):
        assert (await sums(running_bus, "deliveries"))["parked"] == 1
        _, found = await running_bus.ask("/held/parked")
        assert "no-target" in str(found)
        assert await post(port, b"other") == 202
        assert running_bus.stop() == 0
    mended = whole.replace(away, away.replace('http = "POST http://127.0.0.1:9/"', 'file = "mended"\nname = "one"'))
    (tmp_path / "routes.toml").write_text(mended)
    async with running(running_bus, port):
        released = await asyncio.to_thread(
            subprocess.run,
            [*forked.esb(), "held", "release", "--kind", "parked", "--all"],
            cwd=tmp_path,
            capture_output=True,
            text=True,
        )
        assert released.returncode == 0, released.stderr
        await until(lambda: taken(tmp_path, "mended") == [b"waits"], "it is delivered with its bytes")
        assert await running_bus.balanced()
