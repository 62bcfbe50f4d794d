"""Several workers on one machine: one port, one owner of each key, one poller of each folder, merged accounts (R27,
R28)."""

import asyncio
import json
import os
import signal
import sqlite3
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from support import forked
from support.bus_process import ESB, BusProcess, Peer, typed
from support.encryption import encrypting
from support.marked_bus import marked
from support.marked_files import marks_in_files
from support.ports import free_port
from support.waiting import be_slow, delay_fault, pace, until

from esb.engine.store.sqlite.open_checks import lock_folder
from esb.errors import StoreLocked

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
name = "crew"
http = "127.0.0.1:{http}"
drain = "3s"
[defaults]
owner = "tests@example.org"
[retry.patient]
transient = {{ first = "50ms", cap = "200ms" }}
auth = {{ probe = "300ms" }}
[target.one]
http = "POST {one}/in"
id_header = "Idempotency-Key"
[target.line]
http = "POST {line}/in"
id_header = "Idempotency-Key"
order_by = "{{body.key}}"
[target.narrow]
http = "POST {narrow}/in"
id_header = "Idempotency-Key"
concurrency = 1
[target.locked]
http = "POST {locked}/in"
id_header = "Idempotency-Key"
[route.locked]
from = {{ http = "POST /locked" }}
to = ["locked"]
[route.orders]
from = {{ http = "POST /orders" }}
do = [{{ read = "json", bad = "reply 422" }}]
to = ["one"]
[route.keyed]
from = {{ http = "POST /keyed" }}
do = [{{ read = "json", bad = "reply 422" }}]
once = "{{body.id}}"
to = ["one"]
[route.lines]
from = {{ http = "POST /lines" }}
do = [{{ read = "json", bad = "reply 422" }}]
to = ["line"]
[route.narrow]
from = {{ http = "POST /narrow" }}
do = [{{ read = "json", bad = "reply 422" }}]
to = ["narrow"]
[route.others]
from = {{ http = "POST /others" }}
do = [{{ read = "json", bad = "reply 422" }}]
to = ["line", "one"]
[route.both]
from = {{ http = "POST /both" }}
do = [{{ read = "json" }}, {{ gather = "{{body.key}}", until = {{ count = "2", max_age = "1h" }} }}]
to = ["one"]
[route.files]
once_for = "12h"
from = {{ file = "drop", match = "*.csv", settled = "100ms", every = "100ms" }}
do = [{{ read = "csv" }}, {{ split = "rows" }}, {{ write = "json" }}]
to = ["one"]
[route.papers]
from = {{ file = "papers", match = "*.json", settled = "0s", every = "100ms" }}
do = [{{ read = "json" }}]
to = ["one"]
"""


class Narrow(Peer):
    """It remembers how many came at one moment at most."""

    def __init__(self) -> None:
        super().__init__()
        self.here = self.most = 0

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        self.here += 1
        self.most = max(self.most, self.here)
        await be_slow(0.002)
        try:
            return await super()._handle(request)
        finally:
            self.here -= 1


class Locked(Peer):
    """It knows nobody while `locked`."""

    locked = True

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        return web.Response(status=401) if self.locked else await super()._handle(request)


class Crew:
    """A supervisor with its workers, and the targets."""

    def __init__(self, folder: Path, workers: int, *, is_encrypted: bool = False) -> None:
        self.folder = folder
        self.port = free_port() if not (folder / "port").exists() else int((folder / "port").read_text())
        (folder / "port").write_text(str(self.port))
        for name in ("drop", "papers"):
            (folder / name).mkdir(exist_ok=True)
        self.one, self.line, self.narrow, self.locked = Peer(), Peer(), Narrow(), Locked()
        peers = {"one": self.one.address, "line": self.line.address, "narrow": self.narrow.address}
        peers["locked"] = self.locked.address
        text = CONFIG.format(http=self.port, **peers)
        (folder / "routes.toml").write_text(encrypting(text, folder) if is_encrypted else text)
        self.running_bus = BusProcess(
            folder, [*ESB, "run", "-f", str(folder / "routes.toml"), "--workers", str(workers)]
        )

    @asynccontextmanager
    async def running(self) -> AsyncIterator[aiohttp.ClientSession]:
        async with self.one.serving(), self.line.serving(), self.narrow.serving(), self.locked.serving():
            self.running_bus.start()
            try:
                await self.running_bus.ready(self.port)
                await until(self.whole)
                # A connection of its own for each request: the kernel deals them out.
                connector = aiohttp.TCPConnector(force_close=True)
                async with aiohttp.ClientSession(connector=connector) as session:
                    yield session
            finally:
                # In a thread: the targets answer while the workers finish.
                assert await asyncio.to_thread(self.running_bus.stop, 30) == 0, self.running_bus.tail()

    async def whole(self) -> bool:
        status, answer = await self.running_bus.ask("/ready")
        return status == 200 and "absent" not in answer

    async def post(self, session: aiohttp.ClientSession, route: str, **body: Any) -> tuple[int, Any]:
        async with session.post(f"http://127.0.0.1:{self.port}/{route}", data=json.dumps(body)) as answer:
            return answer.status, await answer.json()

    async def at(self, worker: str, method: str, path: str, **body: Any) -> Any:
        """The response of one worker."""
        connector = aiohttp.UnixConnector(path=str(self.folder / "var" / "workers" / worker / "admin.sock"))
        async with (
            aiohttp.ClientSession(connector=connector) as session,
            session.request(method, f"http://esb{path}", json=body or None) as answer,
        ):
            return await answer.json()

    def pids(self) -> dict[str, int]:
        """The workers' process ids, as their stores' locks tell."""
        folders = (self.folder / "var" / "workers").glob("*")
        locks = {folder.name: (folder / "lock").read_text() for folder in folders if (folder / "lock").exists()}
        return {name: int(pid) for name, pid in locks.items() if pid}  # a worker that starts empties it first

    async def settled(self) -> None:
        async def done() -> bool:
            _, account = await self.running_bus.ask("/account")
            return sum(book["left"] for book in account["books"]) == 0

        await until(done)


def arrived(peer: Peer) -> list[Any]:
    return [json.loads(bodies[0]) for bodies in peer.bodies.values()]


def accepted(place: Path, route: str) -> int:
    """The messages of a route in the store of a stopped worker."""
    with closing(sqlite3.connect(place / "esb.db")) as store:
        found: int = store.execute("SELECT count(*) FROM message WHERE route = ?", (route,)).fetchone()[0]
        return found


async def test_two_workers_share_a_port_and_their_accounts_are_merged_r19(tmp_path: Path) -> None:
    crew = Crew(tmp_path, 2)
    async with crew.running() as session:
        answers = await asyncio.gather(*(crew.post(session, "orders", id=n) for n in range(200)))
        assert {status for status, _ in answers} == {202}
        await crew.settled()
        assert sorted(body["id"] for body in arrived(crew.one)) == list(range(200))
        assert await crew.running_bus.balanced()
        stores = [path / "esb.db" for path in (tmp_path / "var" / "workers").glob("[12]")]
        counts = [
            subprocess.run(
                [*forked.esb(), "status", "--json"], cwd=tmp_path, capture_output=True, text=True, check=True
            )
        ]
        status = json.loads(counts[0].stdout)
        assert next(item for item in status["routes"] if item["name"] == "orders")["accepted"] == 200
        assert all(path.stat().st_size > 0 for path in stores)
        _, figures = await crew.running_bus.ask("/metrics")
        assert 'worker="1"' in figures
        assert 'worker="2"' in figures
        shown = await crew.running_bus.ask(f"/messages/{answers[7][1]['id']}")
        assert shown[0] == 200
        _, first = await crew.running_bus.ask("/search?route=orders&limit=150")
        _, rest = await crew.running_bus.ask(f"/search?route=orders&limit=150&before={first['before']}")
        assert sorted(item["id"] for item in first["found"] + rest["found"]) == sorted(
            item["id"] for _, item in answers
        )
        assert "Computed again" in (await crew.running_bus.ask(f"/ui/messages?q={answers[7][1]['id']}"))[1]
    done = subprocess.run(
        [*forked.esb(), "account", "--json"], cwd=tmp_path, capture_output=True, text=True, check=True
    )
    assert json.loads(done.stdout)["balanced"] is True, "also of stopped workers"


async def test_a_key_has_one_owner_and_its_messages_keep_their_order_r27(tmp_path: Path) -> None:
    crew = Crew(tmp_path, 2)
    async with crew.running() as session:
        answers = await asyncio.gather(*(crew.post(session, "keyed", id=n % 20, same=True) for n in range(200)))
        assert {status for status, _ in answers} <= {200, 202}
        ids = {n: {answer["id"] for status, answer in answers[n::20]} for n in range(20)}
        assert all(len(found) == 1 for found in ids.values()), "one message a key, whoever was asked"
        for n in range(150):
            status, _ = await crew.post(session, "lines", key=f"k{n % 3}", n=n)
            assert status == 202
        await crew.settled()
        assert len(arrived(crew.one)) == 20
        for key in range(3):
            numbers = [body["n"] for body in arrived(crew.line) if body["key"] == f"k{key}"]
            assert numbers == sorted(numbers)
            assert len(numbers) == 50


async def test_keys_keep_their_order_when_two_routes_feed_their_target_r27(tmp_path: Path) -> None:
    crew = Crew(tmp_path, 2)
    async with crew.running() as session:
        for n in range(100):
            status, _ = await crew.post(session, ("lines", "others")[n % 2], key="k", n=n)
            assert status == 202
        await crew.settled()
        assert [body["n"] for body in arrived(crew.line)] == list(range(100))


async def test_a_targets_concurrency_counts_for_all_workers_together_r27(tmp_path: Path) -> None:
    crew = Crew(tmp_path, 2)
    async with crew.running() as session:
        answers = await asyncio.gather(*(crew.post(session, "narrow", n=n) for n in range(200)))
        assert {status for status, _ in answers} == {202}
        await crew.settled()
        assert sorted(body["n"] for body in arrived(crew.narrow)) == list(range(200))
        assert crew.narrow.most == 1
    shares = [accepted(tmp_path / "var" / "workers" / worker, "narrow") for worker in ("1", "2")]
    assert min(shares) > 0, "both had something for it"


async def test_a_target_that_one_worker_pauses_is_paused_for_all_and_a_probe_resumes_it_for_all_r17_r27(
    tmp_path: Path,
) -> None:
    crew = Crew(tmp_path, 2)

    async def paused() -> list[bool]:
        states = [await crew.at(worker, "GET", "/status") for worker in ("1", "2")]
        return [bool(item["paused"]) for state in states for item in state["targets"] if item["name"] == "locked"]

    async with crew.running():
        for _ in range(4):
            await crew.at("1", "POST", "/inject", route="locked", body="")
        await until(lambda: _all_are(True, paused))
        crew.locked.locked = False
        await until(lambda: _all_are(False, paused))
        await crew.settled()
        assert len(crew.locked.bodies) == 4


async def test_a_worker_that_was_away_learns_what_was_paused_meanwhile_r27(tmp_path: Path) -> None:
    crew = Crew(tmp_path, 2)
    async with crew.running():
        os.kill(crew.pids()["2"], signal.SIGKILL)
        await crew.at("1", "POST", "/pause", scope="target", name="one", reason="works")
        await until(crew.whole)

        async def paused() -> list[bool]:
            state = await crew.at("2", "GET", "/status")
            return [item["paused"] == "works" for item in state["targets"] if item["name"] == "one"]

        await until(lambda: _all_are(True, paused))


async def _all_are(wanted: bool, states: Any) -> bool:
    return set(await states()) == {wanted}


async def test_any_worker_tells_a_sender_the_state_of_its_message_r6(tmp_path: Path) -> None:
    crew = Crew(tmp_path, 2)
    async with crew.running() as session:
        _, message = await crew.post(session, "orders", n=1)
        for _ in range(12):
            async with session.get(f"http://127.0.0.1:{crew.port}/messages/{message['id']}") as answer:
                assert answer.status == 200
                assert (await answer.json())["id"] == message["id"]


async def test_a_large_body_goes_to_its_owner_as_a_file_that_is_gone_afterwards_r7(tmp_path: Path) -> None:
    crew = Crew(tmp_path, 2, is_encrypted=True)
    async with crew.running() as session:
        text = marked("large") + "x" * 300_000
        for n in range(12):
            status, _ = await crew.post(session, "keyed", id=f"large-{n}", text=text)
            assert status == 202
        await crew.settled()
        assert {body["id"] for body in arrived(crew.one)} == {f"large-{n}" for n in range(12)}
        assert all(body["text"] == text for body in arrived(crew.one))
        assert len(list((tmp_path / "var" / "workers").glob("*/bodies/*"))) == 12, "one copy of each, at its owner"
        assert marks_in_files(tmp_path / "var") == {}


async def test_a_dead_worker_is_started_again_and_nothing_is_lost_whatever_the_configuration_on_disk_is(
    tmp_path: Path,
) -> None:
    crew = Crew(tmp_path, 2)
    acknowledged: set[int] = set()
    async with crew.running() as session:

        async def send(start: int) -> None:
            for n in range(start, start + 150):
                try:
                    status, _ = await crew.post(session, "orders", id=n)
                except aiohttp.ClientError, OSError:
                    continue
                if status == 202:
                    acknowledged.add(n)

        config = tmp_path / "routes.toml"
        other = config.read_text().replace("POST /orders", "POST /elsewhere")

        async def kill() -> None:
            for worker, text in (("1", "[somebody is writing"), ("2", other), ("1", other)):
                config.write_text(text)
                await delay_fault(0.3)
                killed = crew.pids()[worker]
                os.kill(killed, signal.SIGKILL)
                await until(lambda worker=worker, killed=killed: crew.pids()[worker] != killed)
                await until(crew.whole)

        await asyncio.gather(kill(), *(send(1000 * n) for n in range(4)))
        assert {(await crew.post(session, "orders", id=9000 + n))[0] for n in range(20)} == {202}
        await crew.settled()
        assert acknowledged <= {body["id"] for body in arrived(crew.one)}
        assert len(acknowledged) > 200
        assert await crew.running_bus.balanced()


async def test_one_worker_polls_a_folder_and_another_takes_over_r28(tmp_path: Path) -> None:
    crew = Crew(tmp_path, 2)
    async with crew.running():

        def drop(name: str) -> None:
            part = tmp_path / "drop" / f".{name}"
            part.write_text("id\n" + "".join(f"{name}-{n}\n" for n in range(50)))
            part.rename(tmp_path / "drop" / name)

        async def taken(count: int) -> bool:
            return len(arrived(crew.one)) == count

        drop("a.csv")
        await until(lambda: taken(50))
        for worker in ("1", "2"):
            os.kill(crew.pids()[worker], signal.SIGKILL)
            drop(f"{worker}.csv")
            await until(lambda: taken(50 + 50 * int(worker)))  # noqa: B023
            await until(crew.whole)
        assert len({body["id"] for body in arrived(crew.one)}) == 150


async def test_workers_share_one_folder_and_each_file_is_one_message_through_kills_r2(tmp_path: Path) -> None:
    crew = Crew(tmp_path, 2)
    papers = tmp_path / "papers"

    def drop(first: int) -> None:
        for n in range(first, first + 300):
            (papers / f".{n}").write_text(json.dumps({"n": n}))
            (papers / f".{n}").rename(papers / f"{n}.json")

    async def away(count: int) -> bool:
        return len(list((papers / "done").glob("*.json"))) >= count

    async with crew.running():
        for first, worker in ((0, "2"), (300, "1"), (600, "2")):
            await until(crew.whole)
            drop(first)
            await until(lambda: away(first + 20))  # noqa: B023
            os.kill(crew.pids()[worker], signal.SIGKILL)
        await until(lambda: away(900))
        await until(crew.whole)
        await crew.settled()
        assert sorted(body["n"] for body in arrived(crew.one)) == list(range(900)), "one delivery id each"
        _, status = await crew.running_bus.ask("/status")
        assert next(route["accepted"] for route in status["routes"] if route["name"] == "papers") == 900
        assert await crew.running_bus.balanced()
    shares = [accepted(tmp_path / "var" / "workers" / worker, "papers") for worker in ("1", "2")]
    assert sum(shares) == 900
    assert min(shares) > 0, "both had their part"


async def test_the_store_of_a_removed_worker_is_drained(tmp_path: Path) -> None:
    crew = Crew(tmp_path, 2)
    async with crew.running() as session:
        crew.one.failing = 1.0
        answers = await asyncio.gather(*(crew.post(session, "orders", id=n) for n in range(60)))
        assert {status for status, _ in answers} == {202}
    crew = Crew(tmp_path, 1)
    async with crew.running():
        await crew.settled()
        assert {body["id"] for body in arrived(crew.one)} == set(range(60))
        assert await crew.running_bus.balanced()


async def test_a_group_is_gathered_in_one_worker_and_completed_when_that_worker_is_removed_r21_r27(
    tmp_path: Path,
) -> None:
    crew = Crew(tmp_path, 2)
    async with crew.running() as session:
        both = [crew.post(session, "both", key=f"k{n % 20}", n=n) for n in range(40)]
        assert {status for status, _ in await asyncio.gather(*both)} == {202}
        await crew.post(session, "both", key="half", n=1)
        await crew.settled()
        assert sorted(tuple(body["key"] for body in group) for group in arrived(crew.one)) == sorted(
            (f"k{n}", f"k{n}") for n in range(20)
        )
        _, status = await crew.running_bus.ask("/status")
        assert [(item["route"], item["open"], item["held"]) for item in status["rounds"]] == [("both", 1, 1)]
    crew = Crew(tmp_path, 1)  # its owner was the second one

    async def came() -> bool:
        return bool(arrived(crew.one))

    async with crew.running() as session:
        await crew.post(session, "both", key="half", n=2)
        await until(came)
        assert [[body["key"] for body in group] for group in arrived(crew.one)] == [["half", "half"]]
        assert await crew.running_bus.balanced()


async def test_a_worker_that_does_not_answer_is_reported(tmp_path: Path) -> None:
    crew = Crew(tmp_path, 2)
    async with crew.running():
        pid = crew.pids()["2"]
        os.kill(pid, signal.SIGSTOP)
        try:
            done = await asyncio.to_thread(
                subprocess.run, [*forked.esb(), "status"], cwd=tmp_path, capture_output=True, text=True, check=False
            )
        finally:
            os.kill(pid, signal.SIGCONT)
        assert "no reply from worker 2" in done.stderr
        await until(crew.whole)


async def test_workers_end_with_their_supervisor_and_the_next_one_starts_its_own(tmp_path: Path) -> None:
    crew = Crew(tmp_path, 2)
    async with crew.running() as session:
        before = crew.pids()
        crew.running_bus.kill()

        async def ended() -> bool:
            return not any(Path(f"/proc/{pid}/stat").exists() for pid in before.values())

        await until(ended)
        crew.running_bus.start()
        await crew.running_bus.ready(crew.port)
        await until(crew.whole)
        assert set(crew.pids().values()).isdisjoint(before.values())
        status, _ = await crew.post(session, "orders", id=1)
        assert status == 202
        await crew.settled()


async def test_workers_beside_a_running_bus_are_refused_and_not_started_for_ever(tmp_path: Path) -> None:
    config = 'esb = 2\n[bus]\ndrain = "1s"\n[defaults]\nowner = "a"\n[target.out]\nfile = "out"\nname = "x"\n'
    (tmp_path / "routes.toml").write_text(config + '[route.r]\nfrom = { timer = "t", every = "1h" }\nto = ["out"]\n')
    plain = BusProcess(tmp_path)
    plain.start()
    try:
        await plain.ready()
        other = BusProcess(tmp_path, [*ESB, "run", "--workers", "2", "-f", str(tmp_path / "routes.toml")])
        other.start()
        assert other.process is not None
        assert await asyncio.to_thread(other.process.wait, 60) == 3
        assert "is open in process" in other.tail()
        status, _ = await plain.ask("/health")
        assert status == 200
    finally:
        plain.kill()


async def test_the_stores_of_all_workers_are_backed_up_under_load_and_restored_paused_with_a_list_of_possible_repeats_r29(
    tmp_path: Path,
) -> None:
    crew, acknowledged = Crew(tmp_path, 2, is_encrypted=True), set[int]()
    stop = asyncio.Event()

    async def send(session: aiohttp.ClientSession, start: int) -> None:
        for n in range(start, start + 10_000):
            if stop.is_set():
                return
            with suppress(aiohttp.ClientError, OSError):
                status, _ = await crew.post(session, "orders", id=n, pad=marked("pad") * (3_000 if n % 10 == 0 else 1))
                if status == 202:
                    acknowledged.add(n)
            await pace(0.05)

    async def reaches(count: int) -> bool:
        return len(acknowledged) >= count

    crew.one.failing = 1.0
    async with crew.one.serving(), crew.running_bus.running(crew.port):
        await until(crew.whole)
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(force_close=True)) as session:
            sending = [asyncio.ensure_future(send(session, 10_000 * number)) for number in range(3)]
            await until(lambda: reaches(30))
            before = set(acknowledged)
            assert (await typed(tmp_path, "backup", "copy"))[0] == 0
            during = len(acknowledged)
            assert str(tmp_path / "copy") in (await typed(tmp_path, "audit", "list", "--what", "backup"))[1]
            await until(lambda: reaches(during + 10))
            stop.set()
            await asyncio.gather(*sending)
        crew.running_bus.kill()
        await until(lambda: _are_free(tmp_path / "var"))
        (tmp_path / "var").rename(tmp_path / "lost")
        code, output = await typed(tmp_path, "restore", "copy")
        assert (code, "the accounting balances" in output, "next: esb run --workers 2" in output) == (0, True, True), (
            output
        )
        count = int(output.split(" deliveries wait")[0].split()[-1])
        assert count >= len(before)
        code, output = await typed(tmp_path, "audit", "verify")
        assert code == 0, f"the restored workers are no other nodes: {output}"
        crew.one.failing = 0.0
        crew.one.taken.clear()
        crew.running_bus.start()
        await crew.running_bus.ready()

        async def is_reported() -> bool:
            status, ready = await crew.running_bus.ask("/ready")
            problems = [item for item in ready.get("problems", ()) if item["component"] == "restore"]
            # Workers with the same count share one problem.
            reasons = [item["reason"] for item in problems for _ in item["at"].split(", ")]
            repeating = [int(reason.split(" deliveries wait")[0].split()[-1]) for reason in reasons]
            return (status, len(repeating), sum(repeating)) == (503, 2, count)

        await until(is_reported)
        assert not crew.one.taken
        assert "worker 2)" in (await typed(tmp_path, "doctor"))[1]
        del crew.one.bodies["none"]  # the doctor's probes
        assert (await typed(tmp_path, "resume", "bus"))[0] == 0
        await until(crew.whole)
        await crew.settled()
        assert before <= {body["id"] for body in arrived(crew.one)}
        assert await crew.running_bus.balanced()
        assert await asyncio.to_thread(crew.running_bus.stop, 30) == 0, crew.running_bus.tail()
    assert (await typed(tmp_path, "backup", "stopped"))[0] == 0
    assert str(tmp_path / "stopped") in (await typed(tmp_path, "audit", "list", "--what", "backup"))[1]
    assert {path.parent.name for path in (tmp_path / "stopped").rglob("esb.db")} == {"1", "2"}
    assert [marks_in_files(tmp_path / name) for name in ("copy", "stopped", "var")] == [{}, {}, {}]


async def _are_free(data: Path) -> bool:
    """Whether all workers have ended."""
    for folder in (data / "workers").glob("*/lock"):
        try:
            with lock_folder(folder.parent):
                pass
        except StoreLocked:
            return False
    return True
