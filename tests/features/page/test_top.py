"""`esb top` shows the overview of all workers, fits its window."""

import io
import os
import pty
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from rich.console import Console
from support.command_bus import CommandBus
from support.waiting import block_until

from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import list_endpoints
from esb.admin.store_access import writable_access
from esb.clock import SystemClock
from esb.engine.store.opening import open_store
from esb.features.page.figures import build_overview
from esb.features.page.top_view import draw_overview
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

BEGIN = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n[target.erp]\nfile = "out"\n'
ROUTE = '[route.{}]\nfrom = {{ memory = "{}" }}\ndo = [{{ read = "json" }}]\nto = ["erp"]\n'


def test_top_and_report_have_the_figures_of_all_workers_and_of_a_stopped_bus(tmp_path: Path):
    bus = CommandBus(tmp_path, BEGIN + ROUTE.format("orders", "in"))

    def rows() -> list[list[str]]:
        return [line.split() for line in bus.call("top").stdout.splitlines()]

    with bus.running("--workers", "2"):
        for body in ("{}", "{}", "garbage"):
            bus.post("orders", body)
        block_until(lambda: ["erp", "ok", "2"] in [row[:3] for row in rows()])
        assert bus.json("report")["routes"][0].items() >= {"accepted": 3, "quarantined": 1}.items()
        assert ["next:", "esb", "held", "list"] in [row[:4] for row in rows()]
    assert rows()[0][:2] == ["esb:", "stopped,"]
    assert bus.json("report")["targets"][0]["delivered"] == 2


async def test_top_fits_a_small_window_with_problems_first_and_reasons_as_text():
    async with open_harness(BEGIN + "".join(ROUTE.format(f"route-{n:02}", n) for n in range(40)), sources=True) as bus:
        control = ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)
        handlers = {item.path: item.handler for item in list_endpoints() if item.method == "GET"}
        status, traffic = await handlers["/status"](control, {}), await handlers["/traffic"](control, {})
    status["problems"].append(
        {"component": "route.route-33", "state": "down", "reason": "[bold]\x1b[2J:smile:", "since": None}
    )
    console = Console(file=(screen := io.StringIO()), width=70, force_terminal=False)
    console.print(draw_overview(build_overview(status, traffic, {}, bus.clock.now()), 70, 20, "no answer"))
    text, lines = screen.getvalue(), screen.getvalue().splitlines()
    assert (len(lines), lines[0]) == (20, "NOT UP TO DATE: no answer")
    assert "[bold]\\x1b[2J:smile:" in text
    assert (
        text.index("\nroute-33 ")
        < text.index("\nroute-00 ")
        < text.index("more: esb top --once")
        < text.index("\nerp ")
    )
    assert ("waiting" in text, "owner" in text) == (True, False)


async def test_top_updates_in_a_terminal_until_ctrl_c(tmp_path: Path):
    bus = CommandBus(tmp_path, BEGIN + ROUTE.format("orders", "in"))
    async with open_store(bus.folder / "var", clock=SystemClock()):
        pass
    # A process in the background inherits that SIGINT is ignored.
    code = "import signal, esb.cli; signal.signal(signal.SIGINT, signal.default_int_handler); esb.cli.main()"
    words = [sys.executable, "-c", code, "top", "--every", "0.2"]
    screen, terminal = pty.openpty()
    environment = {"TERM": "xterm", "PATH": os.environ["PATH"]}
    with subprocess.Popen(words, cwd=tmp_path, stdout=terminal, env=environment) as top:
        os.close(terminal)
        seen = b""
        try:
            while seen.count(b"orders") < 2:
                seen += os.read(screen, 65_536)
            top.send_signal(signal.SIGINT)
            while b"\x1b[?1049l" not in seen:  # the terminal has its earlier content again
                seen += os.read(screen, 65_536)
            assert top.wait() == 0
        finally:
            top.kill()
            os.close(screen)
