"""Runs the project as real processes, and records what plans and starts say."""

import asyncio
import json
import secrets
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from string import Template
from typing import Any

import pytest
from support.bus_process import ESB, BusProcess, typed
from support.http_peer import ask
from support.memory.partners import Partners
from support.memory.project import PROJECT, Edit
from support.ports import free_port
from support.waiting import until

FIRST_BOX = "one"


class Site:
    """Each node has a folder in `root`. Commands go to the first box, and senders call the node `entrance`."""

    def __init__(self, folder: Path, request: pytest.FixtureRequest) -> None:
        self.folder = folder
        self.request = request
        self.root = folder / "nodes"
        self.partners = Partners(folder)
        self.entrance = FIRST_BOX
        self.nodes: dict[str, BusProcess] = {}
        self.bus_settings = [f'name = "bus{secrets.token_hex(4)}"']
        self.plans: list[str] = []
        self.stack = AsyncExitStack()
        self._text = PROJECT
        self._ports: dict[str, int] = defaultdict(free_port)
        (self.root / FIRST_BOX / "in").mkdir(parents=True)

    def edit(self, *edits: Edit) -> None:
        for edit in edits:
            self._text = edit(self._text)
        self._write_config(FIRST_BOX)

    def _write_config(self, node: str) -> None:
        addresses = {name: f"http://127.0.0.1:{port}" for name, port in self.partners.ports.items()}
        routes = Template(self._text).substitute(addresses, share=self.folder)
        lines = [routes, "[bus]", f'http = "127.0.0.1:{self._ports[node]}"', *self.bus_settings]
        (self.root / node).mkdir(exist_ok=True)
        (self.root / node / "routes.toml").write_text("\n".join(lines))

    async def start(self, node: str = FIRST_BOX, workers: int = 1, **environment: str) -> None:
        self._write_config(node)
        command = [*ESB, "run", "--workers", str(workers)]
        self.nodes[node] = BusProcess(self.root / node, command, {"ESB_NODE": node, **environment})
        await self.stack.enter_async_context(self.nodes[node].running(self._ports[node]))

    async def stop(self) -> None:
        for bus in self.nodes.values():
            assert await asyncio.to_thread(bus.stop) == 0

    async def try_command(self, *words: str) -> tuple[int, str]:
        return await typed(self.root / FIRST_BOX, *words)

    async def command(self, *words: str) -> str:
        code, output = await self.try_command(*words)
        assert code == 0, output
        return output

    async def read(self, path: str, node: str = FIRST_BOX) -> Any:
        status, response = await self.nodes[node].ask(path)
        assert status == 200, response
        return response

    async def try_post(self, path: str, **body: object) -> bool:
        content = json.dumps(body).encode()
        status, _, answer = await ask(
            self._ports[self.entrance], f"POST {path}", content, content_type="application/json"
        )
        assert status in (200, 202, 503), answer
        return status != 503

    async def post(self, path: str, **body: object) -> None:
        """Repeats after a 503, as a sender would."""
        await until(lambda: self.try_post(path, **body), f"{path} accepts {body}", pause=0.2)

    def drop_file(self, name: str, ids: range) -> None:
        draft = self.root / FIRST_BOX / "in" / f"{name}.tmp"
        draft.write_text("id,sum\n" + "".join(f"{number},5\n" for number in ids))
        draft.rename(draft.with_suffix(".csv"))

    def read_logs(self) -> str:
        return "\n".join(bus.log.read_text() for bus in self.nodes.values())


@asynccontextmanager
async def open_site(folder: Path, request: pytest.FixtureRequest) -> AsyncIterator[Site]:
    site = Site(folder, request)
    async with site.partners.serving(), site.stack:
        try:
            yield site
        except AssertionError as error:
            error.add_note((await site.try_command("status"))[1])
            error.add_note("\n".join([*site.plans, *(bus.tail() for bus in site.nodes.values())]))
            raise
