"""The job "Pass a request on" of the manual in front of nginx: the time of a response, against calling nginx directly.

    .venv/bin/python benchmarks/passed_request.py

The bus is a process of its own with the configuration of the page, and its store is in the temporary folder.
"""

import asyncio
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

import uvloop
from callers import compare
from esb_plugins.adapters.http.client import Client
from sink import free_port, nginx

from esb import Unavailable

PAGE = Path(__file__).resolve().parents[1] / "docs" / "tasks" / "jobs" / "pass-a-request-on.md"
BODIES = frozendict({"GET": b"", "POST": b'{"text": "%b"}' % (b"x" * 1000)})
START_TIMEOUT_S = 60


async def call(client: Client, method: str, root: str, caller: int) -> None:
    response = await client.send(method, f"{root}/articles/{caller}?tag=a&tag=b", {}, BODIES[method])
    if (response.status, response.body) != (201, b'{"ok": true}'):
        raise SystemExit(f"{root} answered {response.status}: {response.body!r}")


async def measure(bus: str, backend: str) -> None:
    async with Client() as client:
        async with asyncio.timeout(START_TIMEOUT_S):
            while True:
                try:
                    await call(client, "GET", bus, 0)
                    break
                except Unavailable:
                    await asyncio.sleep(0.1)
        for method in BODIES:
            print(method)
            await compare(partial(call, client, method, bus), partial(call, client, method, backend))


def main() -> None:
    address = f"127.0.0.1:{free_port()}"
    config = PAGE.read_text().partition("```toml\n")[2].partition("```")[0].replace("127.0.0.1:8080", address)
    with nginx() as backend, tempfile.TemporaryDirectory() as folder:
        Path(folder, "routes.toml").write_text(config.replace("http://127.0.0.1:9003/api", backend))
        with subprocess.Popen([Path(sys.executable).with_name("esb"), "run"], cwd=folder) as bus:
            try:
                uvloop.run(measure(f"http://{address}/old", backend))
            finally:
                bus.terminate()


if __name__ == "__main__":
    main()
