"""A running bus gives no secret away, and no sender or plugin file can forge a header, a log line or code."""

import asyncio
import json
import shutil
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from support import forked
from support.bus_process import BusProcess
from support.faulty_bus import ORDERS, OUT, comes_to, make, post, running
from support.paths import SUPPORT
from support.ports import free_port
from support.waiting import until

pytestmark = pytest.mark.slow

PLUGIN = SUPPORT / "faulty_plugin.py"
SECRET = "5ecret-w0rd-of-the-erp"
CONFIG = """
[secrets]
erp = "env:ERP_WORD"
[auth.erp]
bearer = "secret:erp"
[retry.quick]
permanent = {{ attempts = 1 }}
transient = {{ first = "50ms", cap = "100ms", max_age = "1m" }}
[target.erp]
http = "POST {erp}/in"
auth = "erp"
headers = {{ X-Channel = '{{header["x-channel"]}}' }}
id_header = "Idempotency-Key"
retry = "quick"
[route.erp]
from = {{ http = "POST /erp" }}
to = ["erp"]
"""


class Seen:
    """The requests to the target and to the host that it redirects to."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, dict[str, str], bytes]] = []
        self.status = 200
        self.elsewhere = 0


@asynccontextmanager
async def target(seen: Seen) -> AsyncIterator[str]:
    """A target that answers with the scripted status. A redirect leads to another port."""
    port, other = free_port(), free_port()

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        headers = {name.lower(): value for name, value in request.headers.items()}
        seen.asked.append((request.path, headers, await request.read()))
        reported = f"no: {headers.get('authorization', '')}"
        headers = {"Location": f"http://127.0.0.1:{other}/in"} if 300 <= seen.status < 400 else {}
        return web.Response(status=seen.status, text=reported, headers=headers)

    async def stranger(request: web.BaseRequest) -> web.StreamResponse:
        seen.elsewhere += 1
        return web.Response()

    runners = []
    for handler, bound in ((handle, port), (stranger, other)):
        runner = web.ServerRunner(web.Server(handler), shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", bound).start()
        runners.append(runner)
    try:
        yield f"http://127.0.0.1:{port}"
    finally:
        for runner in runners:
            await runner.cleanup()


async def command(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """One `esb` command."""
    return await asyncio.to_thread(
        subprocess.run, [*forked.esb(), *arguments], cwd=folder, capture_output=True, text=True, timeout=120
    )


async def test_a_redirect_gets_no_login_no_output_has_a_secret_and_a_double_release_sends_once(tmp_path: Path) -> None:
    seen = Seen()
    async with target(seen) as address:
        port = make(tmp_path, OUT + ORDERS + CONFIG.format(erp=address))
        running_bus = BusProcess(tmp_path, env={"ERP_WORD": SECRET})
        async with running(running_bus, port):
            seen.status = 307
            assert await post(port, b"one", "/erp") == 202
            await until(lambda: len(seen.asked) == 1, "it is tried")
            seen.status = 422
            assert await post(port, b"two", "/erp") == 202
            await until(lambda: len(seen.asked) >= 2, "it is tried")
            await comes_to(running_bus, "deliveries", "dead", 2)
            assert all(headers["authorization"] == f"Bearer {SECRET}" for _, headers, _ in seen.asked)
            assert seen.elsewhere == 0, "a redirect is not followed"
            reported = [
                await running_bus.ask(path)
                for path in ("/status", "/held/dead", "/waiting", "/messages", "/actions", "/")
            ]
            ids = [row["id"] for row in (await running_bus.ask("/held/dead"))[1]["deliveries"]]
            reported.append(await running_bus.ask(f"/messages/{ids[0].partition('.')[0]}?body=1"))
            shown = await command(tmp_path, "held", "show", ids[0])
            told_by_command = await command(tmp_path, "secrets")
            assert shown.returncode == 0, shown.stderr
            everything = (
                json.dumps(reported, default=str) + shown.stdout + told_by_command.stdout + running_bus.tail(500)
            )
            assert SECRET not in everything
            # A release that is made again, by two people at once, sends nothing twice.
            seen.status = 200
            before = len(seen.asked)
            await asyncio.gather(*(command(tmp_path, "held", "release", "--kind", "dead", "--all") for _ in range(2)))
            await comes_to(running_bus, "deliveries", "delivered", 2)
            assert len(seen.asked) - before == 2
            _, actions = await running_bus.ask("/actions")
            assert "release" in {item["what"] for item in actions["actions"]}, "and it is written down who did"
            assert running_bus.stop() == 0


async def test_a_header_of_a_message_stays_one_header_of_the_call(tmp_path: Path) -> None:
    seen = Seen()
    async with target(seen) as address:
        port = make(tmp_path, OUT + ORDERS + CONFIG.format(erp=address))
        running_bus = BusProcess(tmp_path, env={"ERP_WORD": SECRET})
        async with running(running_bus, port), aiohttp.ClientSession() as session:
            values = ["caf\u00e9", "x" * 6000, 'a: b; c="d"', "%0d%0aX-Evil: 1"]
            for value in values:
                headers = {"X-Channel": value}
                async with session.post(f"http://127.0.0.1:{port}/erp", data=b"x", headers=headers) as answer:
                    assert answer.status == 202
            await until(lambda: len(seen.asked) == len(values), "they arrive")
            assert sorted(headers["x-channel"] for _, headers, _ in seen.asked) == sorted(values)
            assert not any("x-evil" in headers for _, headers, _ in seen.asked)


async def test_a_plugin_that_others_may_write_or_that_fails_is_left_out_and_named(tmp_path: Path) -> None:
    adapters = tmp_path / "adapters"
    adapters.mkdir()
    shutil.copy(PLUGIN, adapters / "faulty.py")
    (adapters / "faulty.py").chmod(0o622)
    (adapters / "broken.py").write_text("import a_package_that_is_not_there\n")
    (adapters / "leaving.py").write_text("raise SystemExit(0)\n")
    port = make(tmp_path, OUT + ORDERS, bus='plugins = "adapters"')
    running_bus = BusProcess(tmp_path)
    async with running(running_bus, port):
        assert await post(port, b"the others run") == 202
        listed = await command(tmp_path, "plugin", "list")
        assert "may be written by others" in listed.stdout
        assert "a_package_that_is_not_there" in listed.stdout
        assert "leaving" in listed.stdout
        assert running_bus.stop() == 0
    text = (tmp_path / "routes.toml").read_text()
    (tmp_path / "routes.toml").write_text(text.replace('to = ["out"]', 'do = [{ faulty = "" }]\nto = ["out"]'))
    refused = await command(tmp_path, "check")
    assert refused.returncode == 2, "a route that needs it is refused, by name"
    assert 'no step named "faulty". Hint: the plugin faulty was not loaded: E133' in refused.stdout
    stopped = BusProcess(tmp_path)
    async with running(stopped):
        assert await post(port, b"nobody takes it") != 202
        _, status = await stopped.ask("/ready")
        assert [item["component"] for item in status["problems"]] == ["route.orders"]
        assert stopped.stop() == 0
    (adapters / "faulty.py").chmod(0o600)
    adapters.chmod(0o777)
    refused = await command(tmp_path, "check")
    assert refused.returncode == 2


async def test_what_a_sender_wrote_cannot_forge_a_line_of_the_log(tmp_path: Path) -> None:
    evil = "x\n2026-01-01T00:00:00.000+00:00 CRITICAL esb forged \x1b[31mred\u202e"
    log = (
        '[route.log]\nfrom = { http = "POST /log" }\ndo = [{ log = "said {header[\'x-said\']} {raw}" }]\nto = ["out"]\n'
    )
    port = make(tmp_path, OUT + ORDERS + log)
    (tmp_path / "drop").mkdir()
    running_bus = BusProcess(tmp_path)
    async with running(running_bus, port), aiohttp.ClientSession() as session:
        async with session.post(f"http://127.0.0.1:{port}/log", data=evil, headers={"X-Said": "a"}) as answer:
            assert answer.status in (202, 422)
            output: Any = await answer.text()
        assert "Traceback" not in output
        for _ in range(2):
            async with session.post(f"http://127.0.0.1:{port}/nowhere/{evil!r}") as answer:
                assert answer.status == 404
        assert running_bus.stop() == 0
    text = running_bus.log.read_text()
    assert "said" in text
    assert not any(" CRITICAL esb forged" in line[:60] for line in text.splitlines())
    assert "\x1b" not in text
    assert "\u202e" not in text
