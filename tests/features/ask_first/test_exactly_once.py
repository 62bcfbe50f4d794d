"""HAPI FHIR and a PostgreSQL table without a unique key get each message once, through lost responses and kills."""

import asyncio
import os
import signal
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from uuid import uuid4

import aiohttp
import pytest
from support.bus_process import ESB, BusProcess
from support.ports import free_port
from support.servers.databases import PASSWORD, postgresql_server
from support.waiting import be_slow, until

CUTS_IN_A_ROUND, MESSAGES_IN_A_ROUND, LATE_S = 10, 24, 1.0
CONFIG = """
esb = 2
[bus]
name = "{name}"
http = "127.0.0.1:{http}"
[defaults]
owner = "tests@example.org"
retry = "quick"
[retry.quick]
transient = {{ first = "100ms", cap = "1s" }}
[secrets]
database = "env:DATABASE"

[target.fhir]
http = "POST http://127.0.0.1:{fhir}/fhir/Patient"
do = [{{ map = "patient" }}, {{ write = "json" }}]
ask_first = {{ target = "patient", arrived = "reply.total == 1", not_arrived = "reply.total == 0", after = "4s" }}
[target.patient]
http = "GET http://127.0.0.1:{fhir}/fhir/Patient?identifier={{body.identifier[0].value}}&_format=json"
[map.patient]
resourceType = {{ text = "Patient" }}
identifier = '[{{"value": body.id}}]'

[target.table]
sql = "postgresql://esb@127.0.0.1:{sql}/postgres"
password = "secret:database"
table = "{name}"
{batch}
ask_first = {{ target = "row", arrived = "reply.n == 1", not_arrived = "reply.n == 0", after = "4s" }}
[target.row]
sql = "postgresql://esb@127.0.0.1:{direct}/postgres"
password = "secret:database"
statement = "SELECT count(*) AS n FROM {name} WHERE id = :id"
rows = "one"

[route.patients]
from = {{ http = "POST /patients" }}
do = [{{ read = "json" }}]
to = ["fhir", "table"]
"""


@pytest.fixture(scope="module")
def postgresql():
    with postgresql_server() as server:
        yield server


class CuttingProxy:
    """Spoils the writes that pass: their last piece has the bytes `end`. `faults` are used up in their order.
    After them it keeps back each response while `withholds` is set."""

    def __init__(self, server: int, end: bytes) -> None:
        self.port = free_port()
        self.faults: list[str] = []
        self.withholds = False
        self.seen = Counter[str]()
        self._server, self._end = server, end

    async def _serve(self, client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        server, to_server = await asyncio.open_connection("127.0.0.1", self._server)
        responses = asyncio.ensure_future(self._pass_on(server, to_client))
        try:
            with suppress(OSError):
                if (spoiled := await self._until_fault(client, to_server)) is not None:
                    responses.cancel()
                    await asyncio.wait([responses])
                    await self._spoil(*spoiled, client, to_client, server, to_server)
        finally:
            responses.cancel()
            to_client.transport.abort()
            to_server.close()

    async def _until_fault(self, client, to_server):
        """Passes requests on. Returns a fault with the last piece of its request."""
        while data := await client.read(65536):
            if self._end in data and (self.faults or self.withholds):
                return (self.faults.pop(0) if self.faults else "withheld"), data
            to_server.write(data)
        return None

    async def _spoil(self, fault, data, client, to_client, server, to_server) -> None:
        if fault == "late":
            to_client.transport.abort()
            await be_slow(LATE_S)
        if fault != "dropped":
            to_server.write(data)
            assert await server.read(65536)
        self.seen[fault] += 1
        if fault == "withheld":
            await client.read()

    async def _pass_on(self, server, to_client) -> None:
        with suppress(OSError):
            while data := await server.read(65536):
                to_client.write(data)
        to_client.close()

    @asynccontextmanager
    async def serving(self):
        listener = await asyncio.start_server(self._serve, "127.0.0.1", self.port)
        try:
            yield self
        finally:
            listener.close()


def kill_with_workers(bus: BusProcess) -> None:
    """Workers without their supervisor would finish their deliveries."""
    pid = bus.process.pid
    workers = [int(word) for file in Path(f"/proc/{pid}/task").glob("*/children") for word in file.read_text().split()]
    bus.kill()
    for worker in workers:
        with suppress(ProcessLookupError):
            os.kill(worker, signal.SIGKILL)


async def run_rounds(folder, hapi, postgresql, rounds, *, asks=True, batch="", words=()):
    """In each round ten responses of each system are cut, one request is lost, one arrives late, and the bus is killed
    while it waits for responses. Returns how often each system has each message."""
    name, port = f"t{uuid4().hex[:8]}", free_port()
    postgresql.run(f"CREATE TABLE {name} (id text)")
    proxies = CuttingProxy(hapi.port, b"resourceType"), CuttingProxy(postgresql.port, b"COMMIT")
    text = CONFIG.format(
        name=name, http=port, fhir=proxies[0].port, sql=proxies[1].port, direct=postgresql.port, batch=batch
    )
    (folder / "routes.toml").write_text(text if asks else text.replace("ask_first", "safe_to_repeat = true #"))
    bus = BusProcess(folder, [*ESB, "run", "-f", str(folder / "routes.toml"), *words], {"DATABASE": PASSWORD})
    sent: list[str] = []

    async def is_done() -> bool:
        targets = (await bus.ask("/status"))[1]["targets"]
        assert not any(item["parked"] or item["dead"] for item in targets), bus.tail()
        return sum(item["delivered"] for item in targets) == 2 * len(sent)

    async with AsyncExitStack() as stack:
        for proxy in proxies:
            await stack.enter_async_context(proxy.serving())
        await stack.enter_async_context(bus.running(port))
        for number in range(1, rounds + 1):
            withheld = [proxy.seen["withheld"] for proxy in proxies]
            for proxy in proxies:
                proxy.faults, proxy.withholds = ["late", "dropped", *["cut"] * CUTS_IN_A_ROUND], True
            async with aiohttp.ClientSession(raise_for_status=True) as session:
                for _ in range(MESSAGES_IN_A_ROUND * (2 if batch else 1)):
                    sent.append(f"{name}-{len(sent)}")
                    await session.post(f"http://127.0.0.1:{port}/patients", json={"id": sent[-1]})
            for proxy, before in zip(proxies, withheld, strict=True):
                await until(lambda p=proxy, n=before: p.seen["withheld"] > n)
                await until(lambda p=proxy, n=number: (p.seen["cut"], p.seen["late"]) == (n * CUTS_IN_A_ROUND, n))
            kill_with_workers(bus)
            for proxy in proxies:
                proxy.withholds = False
            bus.start()
            await bus.ready(port)
            await until(is_done, seconds=120, pause=0.3)
        assert await bus.balanced()
    patients = Counter(item["identifier"][0]["value"] for item in hapi.search("Patient"))
    rows = Counter(postgresql.run(f"SELECT id FROM {name}"))
    return [patients[item] for item in sent], [rows[item] for item in sent]


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("rounds", "batch", "words"),
    [
        (1, "batch = { count = 2 }", ("--workers", "2")),
        (2, "", ()),
        pytest.param(10, "", (), marks=pytest.mark.soak),
    ],
)
async def test_each_message_arrives_once_and_nothing_is_parked_r16(tmp_path, hapi, postgresql, rounds, batch, words):
    for counts in await run_rounds(tmp_path, hapi, postgresql, rounds, batch=batch, words=words):
        assert set(counts) == {1}


async def test_without_the_question_both_get_messages_twice(tmp_path, hapi, postgresql):
    for counts in await run_rounds(tmp_path, hapi, postgresql, 1, asks=False):
        assert min(counts) == 1
        assert sum(counts) - len(counts) > CUTS_IN_A_ROUND
