"""What a bus with 300 routes takes from PostgreSQL, OpenSSH and the processor, beside version 0.7.0.

Both versions run at the same time, each with its own PostgreSQL and OpenSSH. Takes six minutes, and ends with 1 when a
bar is not reached."""

import asyncio
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import aiohttp
import asyncpg

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE / "peers"), str(HERE.parent / "tests")]

from process_usage import cpu_seconds, peak_memory  # noqa: E402
from queues import Queues, connected  # noqa: E402
from support.bus_process import BusProcess, Peer  # noqa: E402
from support.fault_proxy import Proxy  # noqa: E402
from support.ports import free_port  # noqa: E402
from support.releases import unpack_source  # noqa: E402
from support.servers.databases import PASSWORD, postgresql_server  # noqa: E402
from support.servers.rabbit import Rabbit, rabbit  # noqa: E402
from support.servers.sshd import Sshd, running_sshd  # noqa: E402
from support.waiting import until  # noqa: E402

BASELINE = "643adb00"
ROUTES = frozendict({"file": 90, "sql": 60, "amqp": 60, "http": 60, "sftp": 30})
"""The number of routes with each source."""
TARGETS = {"file": "http", "sql": "amqp", "amqp": "sql", "http": "file", "sftp": "file"}
BODIES = [b'{"id": %d}' % number for number in range(10)]
MESSAGES = sum(ROUTES.values()) * len(BODIES)
REST_S = 75.0
"""Wait before a bus counts as idle. A pool keeps a connection for about a minute."""
IDLE_S = 60.0
MAX_TRAFFIC_S = 90.0
SAMPLE_INTERVAL_S = 0.2
REFUSED_TARGETS = 10

BARS = {
    "PostgreSQL connections, idle": 5,
    "PostgreSQL connections, under traffic": 20,
    "PostgreSQL connections, idle again": 5,
    "SFTP connections": 8,
    "SFTP logins refused": 0,
    "wrong logins in a minute, PostgreSQL": 4,
    "wrong logins in a minute, SFTP": 4,
    "processor time of 0.7.0, idle": 0.5,
    "processor time of 0.7.0, idle again": 0.5,
    "messages not delivered": 0,
    "memory in MB": 200,
}

HEAD = """
esb = 2
[bus]
http = "127.0.0.1:{port}"
[defaults]
owner = "bench@example.org"
safe_to_repeat = true
[secrets]
password = "env:BENCH_PASSWORD"
"""


def write_route(name: str, source: Sequence[str], target: Sequence[str]) -> str:
    route = [f"[route.{name}]", 'do = [{ read = "json" }]', f'to = ["{name}"]']
    return "\n".join([f"[target.{name}]", *target, *route, f"[route.{name}.from]", *source, ""])


def count_sockets(port: int) -> int:
    """The established connections to a port of the loopback."""
    return Path("/proc/net/tcp").read_text().count(f" 0100007F:{port:04X} 01 ")


async def post(port: int, name: str, bodies: Sequence[bytes]) -> None:
    async with aiohttp.ClientSession(raise_for_status=True, headers={"Content-Type": "application/json"}) as session:
        for body in bodies:
            async with session.post(f"http://127.0.0.1:{port}/{name}", data=body) as response:
                await response.read()


@dataclass
class Site:
    """One version of the bus with its partners, and its figures."""

    folder: Path
    environment: dict[str, str]
    database: asyncpg.Connection
    database_url: str
    sshd: Sshd
    broker: Rabbit
    queues: Queues
    peer: Peer
    port: int = field(default_factory=free_port)
    pid: int = 0
    figures: dict[str, float] = field(default_factory=dict)

    def names(self, source: str) -> list[str]:
        """Each is the name of a route, and of its target, folder, table and queue."""
        return [f"{self.folder.name}_{source}_{number}" for number in range(ROUTES[source])]

    def write_config(self) -> None:
        text = HEAD.format(port=self.port) + f'key = "file:{self.sshd.key}"\n'
        for source, target in TARGETS.items():
            for name in self.names(source):
                table = [f'sql = "{self.database_url}"', 'password = "secret:password"', f'table = "{name}"']
                broker = f'amqp = "amqp://127.0.0.1:{self.broker.port}/"'
                remote = self.sshd.url(self.sshd.root / name)
                sources = {
                    "file": [f'file = "{name}"'],
                    "sql": [*table, 'growing = "id"'],
                    "amqp": [broker, f'queue = "{name}"'],
                    "http": [f'http = "POST /{name}"'],
                    "sftp": [f'sftp = "{remote}"', f'host_key = "{self.sshd.host_key}"', 'key = "secret:key"'],
                }
                targets = {
                    "file": [f'file = "out/{name}"'],
                    "sql": table,
                    "amqp": [broker, f'routing_key = "{name}"'],
                    "http": [f'http = "POST {self.peer.address}/{name}"'],
                }
                text += write_route(name, sources[source], targets[target])
        (self.folder / "routes.toml").write_text(text)

    async def prepare(self) -> None:
        """The bus is no superuser, so it cannot take the connections that PostgreSQL reserves."""
        await self.database.execute(f"CREATE USER bus PASSWORD '{PASSWORD}'")
        for name in self.names("sql") + self.names("amqp"):
            await self.database.execute(f"CREATE TABLE {name} (id int PRIMARY KEY); GRANT ALL ON {name} TO bus")
            await self.queues.fresh(name)
        for name in self.names("file"):
            (self.folder / name).mkdir(parents=True)
        for name in self.names("sftp"):
            self.sshd.folder(name)
        self.write_config()

    async def send(self) -> None:
        for number, body in enumerate(BODIES):
            for name in self.names("file"):
                (self.folder / name / f"{number}.json").write_bytes(body)
            for name in self.names("sftp"):
                self.sshd.put(self.sshd.root / name / f"{number}.json", body)
        for name in self.names("sql"):
            await self.database.execute(f"INSERT INTO {name} SELECT generate_series(1, {len(BODIES)})")
        await asyncio.gather(*(self.queues.fill(name, BODIES) for name in self.names("amqp")))

    async def count_delivered(self) -> int:
        rows = [await self.database.fetchval(f"SELECT count(*) FROM {name}") for name in self.names("amqp")]
        files = list(self.folder.glob("out/*/[!.]*"))
        return sum(rows) + len(files) + len(self.peer.arrivals) + await self.queues.count(*self.names("sql"))

    async def sample_connections(self, phase: str, seconds: float) -> None:
        """Keeps the highest counts of that time."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            sessions = await self.database.fetchval("SELECT count(*) FROM pg_stat_activity WHERE usename = 'bus'")
            counts = {f"PostgreSQL connections, {phase}": sessions, "SFTP connections": count_sockets(self.sshd.port)}
            for name, count in counts.items():
                self.figures[name] = max(count, self.figures.get(name, 0))
            await asyncio.sleep(SAMPLE_INTERVAL_S)


@asynccontextmanager
async def open_site(folder: Path, broker: Rabbit, environment: dict[str, str]) -> AsyncIterator[Site]:
    async with AsyncExitStack() as stack:
        server = stack.enter_context(postgresql_server())
        database = await asyncpg.connect(server.url, password=PASSWORD)
        stack.push_async_callback(database.close)
        site = Site(
            folder=folder,
            environment={**environment, "BENCH_PASSWORD": PASSWORD},
            database=database,
            database_url=server.url.replace("esb@", "bus@"),
            sshd=stack.enter_context(running_sshd(max_startups="10:30:100")),  # its default
            broker=broker,
            queues=await stack.enter_async_context(connected(broker.port)),
            peer=await stack.enter_async_context(Peer().serving()),
        )
        await site.prepare()
        bus = await stack.enter_async_context(BusProcess(folder, env=site.environment, fork=False).running(site.port))
        site.pid = bus.process.pid
        yield site


async def measure_idle(old: Site, new: Site, phase: str) -> None:
    """Measures both in the same seconds, because the speed of a machine changes."""

    async def measure_share(site: Site) -> float:
        before = cpu_seconds(site.pid)
        await site.sample_connections(phase, IDLE_S)
        return (cpu_seconds(site.pid) - before) / IDLE_S

    shares = await asyncio.gather(measure_share(old), measure_share(new))
    for site, share in zip((old, new), shares, strict=True):
        site.figures[f"% of a core, {phase}"] = round(100 * share, 1)
        site.figures[f"processor time of 0.7.0, {phase}"] = round(share / shares[0], 2)


async def measure_traffic(site: Site) -> None:
    end = time.monotonic() + MAX_TRAFFIC_S
    await site.send()
    posting = asyncio.gather(*(post(site.port, name, BODIES) for name in site.names("http")))
    missing = MESSAGES
    while missing > 0 and time.monotonic() < end:
        await site.sample_connections("under traffic", seconds=5)
        missing = MESSAGES - await site.count_delivered()
    await posting
    site.figures["messages not delivered"] = missing


async def measure_wrong_logins(site: Site) -> None:
    folder = site.folder.with_suffix(".logins")
    for server, count in (await count_wrong_logins(folder, site.environment)).items():
        site.figures[f"wrong logins in a minute, {server}"] = count


async def count_wrong_logins(folder: Path, environment: dict[str, str]) -> dict[str, int]:
    """A second bus has ten targets at each server, and an open session. Then the servers refuse its password and its
    key, and each target gets a message a second. So each further connection is a wrong login."""
    async with AsyncExitStack() as stack:
        database = stack.enter_context(postgresql_server())
        database.run("CREATE TABLE orders (id int)")
        sshd = stack.enter_context(running_sshd())
        uploads = sshd.folder()
        to_database = await stack.enter_async_context(Proxy(database.port).serving())
        to_sshd = await stack.enter_async_context(Proxy(sshd.port).serving())
        database_url = database.url.replace(f":{database.port}/", f":{to_database.port}/")
        sftp_url = sshd.url(uploads, to_sshd.port)
        table = [f'sql = "{database_url}"', 'password = "secret:password"', 'table = "orders"']
        remote = [f'sftp = "{sftp_url}"', f'host_key = "{sshd.host_key}"', 'key = "secret:key"']
        targets = {f"sql_{number}": table for number in range(REFUSED_TARGETS)}
        targets |= {f"sftp_{number}": remote for number in range(REFUSED_TARGETS)}
        routes = [write_route(name, [f'http = "POST /{name}"'], target) for name, target in targets.items()]
        port = free_port()
        bus = BusProcess(folder, env=environment, fork=False)
        folder.mkdir()
        bus.table.write_text(HEAD.format(port=port) + f'key = "file:{sshd.key}"\n' + "".join(routes))
        await stack.enter_async_context(bus.running(port))

        await asyncio.gather(post(port, "sql_0", BODIES[:1]), post(port, "sftp_0", BODIES[:1]))
        await until(lambda: any(uploads.iterdir()) and database.run("SELECT id FROM orders"))
        database.run("ALTER USER esb PASSWORD 'another'")
        sshd.key.with_suffix(".pub").write_text("")
        to_database.accepted = to_sshd.accepted = 0
        for _ in range(60):
            await asyncio.gather(asyncio.sleep(1), *(post(port, name, BODIES[:1]) for name in targets))
        return {"PostgreSQL": to_database.accepted, "SFTP": to_sshd.accepted}


async def compare(old: Site, new: Site) -> None:
    await asyncio.gather(measure_wrong_logins(old), measure_wrong_logins(new), asyncio.sleep(REST_S))
    await measure_idle(old, new, "idle")
    await asyncio.gather(measure_traffic(old), measure_traffic(new))
    await asyncio.sleep(REST_S)
    await measure_idle(old, new, "idle again")
    for site in (old, new):
        site.figures["SFTP logins refused"] = site.sshd.root.with_name("log").read_text().count("drop connection #")
        site.figures["memory in MB"] = round(sum(peak_memory(site.pid)))


async def main(folder: Path) -> bool:
    """Prints the table. Returns whether all bars are reached."""
    (folder / "source").mkdir()
    baseline = {"PYTHONPATH": str(unpack_source(BASELINE, folder / "source"))}
    with rabbit(folder, "heartbeat = 60") as broker:  # its default, which the tests lower
        async with open_site(folder / "old", broker, baseline) as old, open_site(folder / "new", broker, {}) as new:
            await compare(old, new)
    print("| | 0.7.0 | now | at most |\n| --- | --- | --- | --- |")
    for name in sorted(new.figures):
        print(f"| {name} | {old.figures[name]:g} | {new.figures[name]:g} | {BARS.get(name, '')} |")
    return all(new.figures[name] <= bar for name, bar in BARS.items())


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        sys.exit(not asyncio.run(main(Path(temporary))))
