"""A bus of its own process in a folder, and the command line in front of it."""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from click.testing import CliRunner, Result
from support.bus_process import ESB, BusProcess
from support.waiting import block_until

from esb.cli import esb


class CommandBus:
    """A folder with a table; commands are typed at the bus whether it runs or not."""

    def __init__(self, folder: Path, table: str) -> None:
        self.folder = folder
        (folder / "routes.toml").write_text(table)

    @contextmanager
    def running(self, *words: str, fork: bool = True) -> Iterator[BusProcess]:
        """Runs for as long as the block, and ends well; `words` go to `esb run`, and `fork` to `BusProcess`."""
        running_bus = BusProcess(self.folder, [*ESB, "run", "-f", str(self.folder / "routes.toml"), *words], fork=fork)
        running_bus.start()
        try:
            block_until(lambda: running_bus.process.poll() is not None or self._runs_after_waiting())
            assert running_bus.process.poll() is None, running_bus.tail()
            yield running_bus
        finally:
            code = running_bus.stop()
        assert code == 0, running_bus.tail()

    @asynccontextmanager
    async def running_beside(self, *words: str) -> AsyncIterator[None]:
        """The same in a test whose peers answer on its event loop meanwhile."""
        manager = self.running(*words)
        await asyncio.to_thread(manager.__enter__)
        try:
            yield
        finally:
            await asyncio.to_thread(manager.__exit__, None, None, None)

    def runs(self) -> bool:
        """Whether it does, with all its workers."""
        output = self.call("status", "--json")
        found = json.loads(output.stdout) if output.exit_code == 0 else {"running": False}
        return bool(found["running"]) and not found.get("absent")

    def _runs_after_waiting(self) -> bool:
        """Each question loads the table, and takes the processor from the bus that starts. So it is asked seldom while
        the usual admin socket is not there; the table may name another one."""
        end = time.monotonic() + 2
        while not (self.folder / "var" / "admin.sock").exists() and time.monotonic() < end:
            time.sleep(0.02)
        return self.runs()

    def call(self, *words: str) -> Result:
        return CliRunner().invoke(esb, [*words, "-f", str(self.folder / "routes.toml")], prog_name="esb")

    @property
    def option(self) -> str:
        """The option that `call` adds, and that the next command repeats."""
        return f"-f {self.folder / 'routes.toml'}"

    def json(self, *words: str) -> Any:
        output = self.call(*words, "--json")
        assert output.exit_code == 0, output.output
        return json.loads(output.stdout)

    def post(self, route: str, body: str, *words: str) -> Result:
        """`esb send` of a body."""
        (self.folder / "sent").write_text(body)
        return self.call("send", route, str(self.folder / "sent"), *words)

    def accepted(self, route: str, body: str, *words: str) -> str:
        """The same, taken; gives the message's id."""
        output = self.post(route, body, *words)
        assert output.exit_code == 0, output.output
        return output.stdout.strip()

    def accepted_by_any_release(self, route: str, body: str) -> str:
        """The same at a bus that commands refuse as too old, so that a test can fill its store."""
        with patch("esb.cli.connection._require_release"):
            return self.accepted(route, body)
