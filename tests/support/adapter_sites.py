"""The list of all adapters with their partners, and a bus that runs one of them."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.memory import delivered
from support import failing_partners as partners
from support.fast_loop import fast_loop
from support.waiting import until

from esb import Incoming, Sample, Script, serve_streams
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.incidents import find_problems
from esb.admin.monitoring.status import read_status
from esb.engine.bus import open_bus
from esb.plugin.registry import load_plugins
from esb.testing.plugin_checks.examples import Example

REGISTRY = load_plugins()
SERVERS = ("amqp", "eventbridge", "ftp", "mqtt", "s3", "sftp", "smb", "sqs", "stomp")
PORTS = ("as2", "http", "mllp", "smtp", "soap", "tcp")
FETCHING = {
    **dict.fromkeys((*SERVERS, "imap", "poll"), partners.Server),
    "file": partners.Folder,
    "kafka": partners.KafkaServer,
    "sql": partners.DatabaseFile,
}
LISTENING = {**dict.fromkeys(PORTS, partners.Sender), "serial": partners.SendingDevice}
WRITING = {
    **dict.fromkeys((*SERVERS, *PORTS, "run", "sql"), partners.Server),
    "file": partners.Folder,
    "kafka": partners.KafkaServer,
    "serial": partners.Device,
}
READING = {"ldap": partners.Server, "read_file": partners.Folder}
WITHOUT_PARTNER = {"source": ("memory", "timer", "topic"), "target": ("any_of", "counter", "memory", "reconcile")}
CHOSEN_FAULTS = {"http": "wrong document", "poll": "wrong document", "kafka": "vanishes", "smb": "hangs"}
"""The library of SMB takes the first bytes of a wrong document for a length of a gigabyte, which is slow."""


def with_each_fault(adapters: dict[str, Any], shift: int = 0) -> Any:
    """CI has one fault of each adapter. With `shift` a target gets another one than the source of its protocol."""
    cases = []
    for number, (name, partner) in enumerate(adapters.items(), shift):
        chosen = CHOSEN_FAULTS.get(name, partner.faults[number % len(partner.faults)])
        cases += [pytest.param(name, fault, marks=[pytest.mark.soak] * (fault != chosen)) for fault in partner.faults]
    return pytest.mark.parametrize(("name", "fault"), cases)


async def read_without_responding(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Ends when the client closes its connection."""
    await reader.read()


class Site:
    """A bus with one adapter, and its partner."""

    def __init__(self, kind: str, name: str, folder: Path) -> None:
        self.component = REGISTRY.components[kind, name]
        self.sample = self.component.sample or Sample(body=b"net")
        self.second = self.sample.other or self.sample.body.replace(b"|1001|", b"|1002|")  # HL7 has an id
        self.script = Script(folder)

    @asynccontextmanager
    async def running(self, partner: type[partners.Partner]) -> AsyncIterator[Site]:
        folder = self.script.folder
        async with AsyncExitStack() as stack:
            self.partner = partner(self.script, stack)
            settings = await self.partner.lead(await self._start_peer(stack))
            example = Example(self.component).change(self.sample.options).change(*settings)
            is_source = self.component.kind == "source"
            memory = {"memory": str(folder)}
            example.document["target"] = {"out": memory if is_source else example.options}
            example.document["route"] = {"orders": {"from": example.options if is_source else memory, "to": ["out"]}}
            if not is_source and self.component.name == "http":  # its URL has a field of the body
                example.document["route"]["orders"]["do"] = [{"read": "json"}]
            stack.callback(delivered.pop, str(folder), None)
            opening = open_bus(example.load(folder, REGISTRY), REGISTRY, clock=fast_loop(), durable=False)
            self.bus = await stack.enter_async_context(opening)
            yield self

    async def _start_peer(self, stack: AsyncExitStack) -> list[Any]:
        if self.component.kind == "source":
            self.peer = await stack.enter_async_context(self.sample.source_peer(self.script.folder))
            return [self.peer.options, self.peer.sections]
        if self.component.name == "ldap":
            address = await stack.enter_async_context(serve_streams(read_without_responding))
            return [{"ldap": f"ldap://{address}", "timeout": "1s"}]
        if self.component.name == "read_file":
            (self.script.folder / "terms").mkdir()
            (self.script.folder / "terms" / "net.txt").write_text("30 days")
            return [{"read_file": "terms"}]
        return [await stack.enter_async_context(self.sample.target_peer(self.script))]

    @property
    def arrived(self) -> list[bytes]:
        if self.component.kind == "source":
            return [body for _, body in delivered.get(str(self.script.folder), ())]
        return [body for body, move in self.script.seen if move == "yes"]

    async def is_taken(self, body: bytes) -> bool:
        with suppress(OSError, EOFError):
            return await self.peer.send(body) == "yes"
        return False

    async def inject(self, body: bytes) -> None:
        await self.bus.inbound.inject("orders", Incoming(body=body, media_type=self.sample.media_type))

    async def status(self) -> Any:
        return await read_status(create_control_bus(self.bus), {})

    async def problems(self) -> list[str]:
        return [f"{item.title}: {item.reason}" for item in find_problems(await self.status())]

    async def has_second_ended(self) -> bool:
        return len(self.arrived) > 1 or any(item.held for item in find_problems(await self.status()))

    async def until_red(self) -> None:
        with fast_loop().fast():
            await until(self.problems, "the status is red", pause=10)

    async def is_green(self) -> bool:
        return not await self.problems()


async def soon(condition: Callable[[], Any], what: str) -> None:
    """Waits for a condition, while pauses pass quickly. A thread still has the time to connect within its limit."""
    with fast_loop().fast(quiet_s=0.025):
        await until(condition, what, pause=1)
