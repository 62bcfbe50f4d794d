"""The sources and targets `sftp`, `ftp` and `smb` against OpenSSH, vsftpd with explicit TLS, and Samba."""

import asyncio
import gzip
import hashlib
import os
import random
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support.file_bus import file_bus
from support.plugin_context import FakeAccept, FakeServices, running
from support.remote_folders import Server, component_for, delivery_of, opened, services_for, tree
from support.servers.file_server import ACCOUNT
from support.servers.samba import Samba, running_samba
from support.servers.sshd import Sshd, running_sshd
from support.servers.vsftpd import PASSWORD, running_vsftpd
from support.waiting import pace, until

from esb import Accepted, Busy, Incoming, Invalid, Rejected, Unavailable
from esb.clock import SystemClock
from esb.engine.ingress.stored_problems import read_problems
from esb.plugin.sources import RefusedRows

LARGE = random.Random(1).randbytes(3_500_000)


@pytest.fixture(
    scope="module",
    params=[
        pytest.param("sftp", marks=pytest.mark.sshd),
        pytest.param("ftps", marks=pytest.mark.vsftpd),
        pytest.param("smb", marks=pytest.mark.samba),
    ],
)
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    with {"sftp": running_sshd, "ftps": running_vsftpd, "smb": running_samba}[request.param]() as started:
        yield started


class Store(FakeAccept):
    """Knows a claim again and keeps the checkpoint, as the store does. With `halts` the source learns nothing of the
    commit, as in a crash."""

    def __init__(self, services: FakeServices, answers: Any = ()) -> None:
        super().__init__(answers)
        self.services = services
        self.offers = 0
        self.halts = False

    async def __call__(self, message: Incoming, /) -> Accepted:
        self.offers += 1
        is_known = any(item.incoming.source_id == message.source_id for item in self.taken)
        accepted = Accepted(id="known", duplicate=True) if is_known else await super().__call__(message)
        if message.checkpoint is not None:
            self.services.cursors["route.orders", ""] = message.checkpoint
        if self.halts:
            await asyncio.Event().wait()
        return accepted

    @property
    def bodies(self) -> list[bytes]:
        return [item.body for item in self.taken]


class SteppedClock(SystemClock):
    """Its time passes only when a test says so."""

    seconds = 1_800_000_000.0

    def now(self) -> float:
        return self.seconds

    async def sleep(self, seconds: float) -> None:
        await pace(seconds)


async def polls(services: FakeServices, count: int = 2) -> str:
    """Waits until a whole poll has begun and ended. Returns the health after it."""
    wanted = len(services.healths) + count
    await until(lambda: len(services.healths) >= wanted)
    return " ".join(services.healths[-1][1:]).strip()


async def run_until(server: Server, folder: Path, store: Store, holds: Callable[[], Any] | None = None, **given: Any):
    async with opened("source", server, folder, store.services, **given) as source, running(source, store):
        return await (polls(store.services) if holds is None else until(holds))


@pytest.mark.parametrize("given", [{"receipts": "receipts"}, {"rename": False, "exists": "replace"}])
@pytest.mark.soak(ci_step=5)
async def test_uploads_at_once_create_their_subfolders_and_markers(server: Server, given: dict[str, Any]) -> None:
    folder = server.folder()
    async with opened("target", server, folder, compression="gzip", trigger="STEM.ok", **given) as target:
        await asyncio.gather(*(target.deliver(delivery_of(f"x/y z/{name}.gz", b"1", name)) for name in "ab"))
        (folder / "x/y z/a.ok").unlink()
        await target.deliver(delivery_of("x/y z/a.gz", b"1", "a", maybe_sent=True))
        await target.deliver(delivery_of("x/y z/b.gz", b"1", "another"))
    found = {name: gzip.decompress(content) for name, content in tree(folder / "x/y z").items()}
    assert found == {"a.gz": b"1", "a.ok": b"", "b.gz": b"1", "b.ok": b""}


async def test_files_of_any_name_are_read_by_pattern_from_subfolders_and_moved(server: Server) -> None:
    folder, store = server.folder(), Store(services_for(server))
    odd = [" a b .csv", "-l.csv", "[x]*.csv", "Jäger.CSV", os.fsdecode(b"latin\xe4.csv"), "20240101120000 x.csv"]
    is_samba = isinstance(server, Samba)  # it has only the names of Windows, and follows links itself
    odd = [name for name in odd if not is_samba or ("*" not in name and name.isprintable())]
    read = {name: os.fsencode(name) for name in odd} | {"empty.csv": b"", "s [1]/deep/large.csv": LARGE}
    unread = {"other.txt": b"", "up.csv.filepart": b"", ".hidden.csv": b"", "done/empty.csv": b"older"}
    for name, content in (read | unread).items():
        server.put(folder / name, content)
    (folder / (link := "link.txt" if is_samba else "link.csv")).symlink_to("other.txt")

    health = await run_until(server, folder, store, match="*.csv", recursive=True)

    named = f"degraded {folder}/link.csv is not read: it is a link, and links are not followed"
    assert health == ("up" if is_samba else named)
    assert sorted(store.bodies) == sorted(read.values())
    moved = {f"done/{name}": read[name] for name in odd} | {"done/empty-2.csv": b"", "s [1]/deep/done/large.csv": LARGE}
    assert tree(folder) == moved | unread | {link: b""}
    large = store.taken[-1].incoming
    assert isinstance(large.body, Path)
    assert not large.body.exists()
    assert (large.about["name"], large.about["folder"]) == ("large.csv", "s [1]/deep")
    assert large.about["sha256"] == hashlib.sha256(LARGE).hexdigest()
    mtime = (folder / "s [1]/deep/done/large.csv").stat().st_mtime
    assert large.about["mtime"].timestamp() == (pytest.approx(mtime, abs=0.001) if is_samba else int(mtime))
    assert store.services.open_connections == 0


async def test_a_crash_doubles_no_file_and_its_twin_under_the_same_name_is_a_new_message(server: Server) -> None:
    folder, store = server.folder(), Store(services_for(server))
    for halts in (True, False):
        server.put(folder / "a.csv", b"same")
        os.utime(folder / "a.csv", (1e9, 1e9))
        store.halts = halts
        await run_until(server, folder, store, (lambda: store.taken) if halts else None, after="delete")
        assert list(tree(folder).values()) == [b"same"] * halts
    assert (store.bodies, store.offers) == ([b"same", b"same"], 3)


async def test_files_left_in_place_are_read_once_also_after_a_restart_and_again_when_changed(server: Server) -> None:
    folder, store = server.folder(), Store(services_for(server))
    for name in "abc":
        server.put(folder / name, name.encode())
        os.utime(folder / name, (1e9, 1e9))
    folder.chmod(0o555)
    assert await run_until(server, folder, store, after="leave") == "up"
    (folder / "b").write_bytes(b"B")
    os.utime(folder / "b", (1e9 + 1, 1e9 + 1))
    assert await run_until(server, folder, store, after="leave") == "up"
    assert (store.bodies, store.offers) == ([b"a", b"b", b"c", b"B"], 4)
    assert sorted(tree(folder)) == ["a", "b", "c"]
    assert "a cannot be renamed" in await run_until(server, folder, store)
    folder.chmod(0o755)


async def test_a_growing_file_waits_and_one_that_grows_after_it_was_read_is_reported(server: Server) -> None:
    folder, store, clock = server.folder(), Store(services_for(server)), SteppedClock()
    server.put(folder / "a", b"")
    async with opened("source", server, folder, store.services, clock, settled="10s") as source, running(source, store):
        with (folder / "a").open("ab", buffering=0) as upload:
            for piece in (b"1", b"2", b"\n"):
                upload.write(piece)
                await polls(store.services)
                clock.seconds += 6
            await polls(store.services)
            assert store.bodies == []
            clock.seconds += 6
            await until((folder / "done/a").exists)
            await polls(store.services)
            upload.write(b"4")
        clock.seconds += 301
        assert "has only 3 of 4 bytes" in await polls(store.services)
        assert (store.bodies, tree(folder)["bad/a"]) == ([b"12\n"], b"12\n4")
        (folder / "bad/a").unlink()
        assert await polls(store.services) == "up"


async def test_the_time_of_a_slow_listing_does_not_settle_a_file(server: Server) -> None:
    folder, store, clock = server.folder(), Store(services_for(server)), SteppedClock()
    server.put(folder / "a", b"1\n")
    async with opened("source", server, folder, store.services, clock, settled="10s") as source:
        list_folder = source._list

        async def list_slowly(*given: Any) -> Any:
            found = await list_folder(*given)
            clock.seconds += 30 if len(store.services.healths) == 1 else 0
            return found

        source._list = list_slowly
        for _ in range(2):
            await source._poll_and_report(store)
        assert store.bodies == []
        await source._poll_and_report(store)
        assert store.bodies == [b"1\n"]


async def test_a_file_is_deleted_only_when_it_has_not_grown_after_it_was_read_also_after_a_restart(
    server: Server,
) -> None:
    folder, store, clock = server.folder(), Store(services_for(server)), SteppedClock()
    server.put(folder / "paused", b"1\n")
    server.put(folder / "whole", b"all\n")
    given = {"settled": "10s", "after": "delete"}
    with (folder / "paused").open("ab", buffering=0) as upload:
        async with opened("source", server, folder, store.services, clock, **given) as source, running(source, store):
            await polls(store.services)
            clock.seconds += 11
            assert await polls(store.services) == "up"
        upload.write(b"3")
    async with opened("source", server, folder, store.services, clock, **given) as source, running(source, store):
        assert "has only 2 of 3 bytes" in await polls(store.services)
        assert b"all\n" in tree(folder).values()
        clock.seconds += 301
        await polls(store.services)
    assert (store.bodies, store.offers) == ([b"1\n", b"all\n"], 2)
    assert sorted(tree(folder)) == ["bad/paused", "bad/paused.reason.txt"]
    assert tree(folder)["bad/paused"] == b"1\n3"


async def test_a_trigger_releases_its_file_once_also_when_a_crash_interrupted_that(server: Server) -> None:
    folder, store, claim = server.folder(), Store(services_for(server)), ".esb-0123456789abcdef.tmp"
    files = ["a.csv", "a.ok", "b.csv", "c.csv", f"c.ok{claim}", f"d.csv{claim}", f"d.ok{claim}", "d.csv"]
    for name in files:
        server.put(folder / name, name.encode())
    await run_until(server, folder, store, trigger="STEM.ok", after="delete")
    assert sorted(store.bodies) == [b"a.csv", b"c.csv", f"d.csv{claim}".encode()]
    assert sorted(tree(folder)) == ["b.csv", "d.csv"]


async def test_a_refused_unreadable_or_large_file_holds_up_no_other(server: Server) -> None:
    folder, clock = server.folder(), SteppedClock()
    store = Store(services_for(server), [Invalid("no order"), Busy("full")])
    for name, content in {"a": b"a", "b": b"b", "c": b"c", "d": b"too large", "e": b"e", "f.txt": b""}.items():
        server.put(folder / name, content)
    (folder / "a").chmod(0)
    given = {"max_size": "5B", "match": "?", "done": f"{folder}/old/{{today}}"}
    async with opened("source", server, folder, store.services, clock, **given) as source, running(source, store):
        health = await polls(store.services)
        assert health == f"degraded {folder}/d is not read: it has 9 bytes, and max_size is 5B (and 1 more)"
        (folder / "d").unlink()
        assert "cannot be read" in await polls(store.services)
        next(folder.glob("a.*")).chmod(0o600)
        assert await polls(store.services) == "up"
        clock.seconds += 3600
        assert "f.txt is not read: no route reads" in await polls(store.services)
    done = {f"old/2027-01-15/{name}": name.encode() for name in "ace"}
    assert tree(folder) == done | {"bad/b": b"b", "bad/b.reason.txt": b"M230 no order\n", "f.txt": b""}


@pytest.mark.soak(ci_step=3)
async def test_a_file_whose_download_breaks_again_and_again_holds_up_no_other(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder, store = server.folder(), Store(services_for(server))
    for name, content in {"a": b"a", "b": LARGE, "c": b"c"}.items():
        server.put(folder / name, content)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "absent"))
    async with opened("source", server, folder, store.services) as source, running(source, store):
        await until(lambda: len(store.services.healths) > 4)
        assert store.bodies == [b"a", b"c"]
        assert f"{folder}/b.esb-" in await polls(store.services, 1)
        (tmp_path / "absent").mkdir()
        assert await polls(store.services) == "up"
    assert store.bodies == [b"a", b"c", LARGE]


async def test_a_folder_that_can_be_entered_but_not_listed_is_not_empty(server: Server) -> None:
    folder, store = server.folder(), Store(services_for(server))
    server.put(folder / "a", b"a")
    folder.chmod(0o311)
    assert (await run_until(server, folder, store)).startswith("down folder missing")
    folder.chmod(0o755)


async def test_a_link_to_a_folder_is_named_only_where_subfolders_are_read(server: Server) -> None:
    folder, store = server.folder(), Store(services_for(server))
    server.put(folder / "other.txt", b"")
    (folder / "note").symlink_to("other.txt")
    (folder / "today").symlink_to(server.folder())
    assert await run_until(server, folder, store, match="*.csv") == "up"
    health = await run_until(server, folder, store, match="*.csv", recursive=True)
    named = f"degraded {folder}/today is not read: it is a link, and links are not followed"
    assert health == ("up" if isinstance(server, Samba) else named), "Samba follows the link itself"


async def test_a_missing_folder_is_reported_until_it_is_back(server: Server) -> None:
    folder, store = server.folder() / "later", Store(services_for(server))
    given = {"after": "delete", "rename": False}
    async with opened("source", server, folder, store.services, **given) as source, running(source, store):
        assert (await polls(store.services)).startswith("down folder missing")
        server.put(folder / "a", b"a")
        assert await polls(store.services) == "up"
    assert (store.bodies, tree(folder)) == ([b"a"], {})


async def test_a_target_replaces_another_file_only_on_request_and_recognises_its_own(server: Server) -> None:
    folder = server.folder() / "new" / "deep"
    async with opened("target", server, folder) as target:
        for is_repeat in (False, True):
            assert (await target.deliver(delivery_of("ä b.csv", b"one", maybe_sent=is_repeat))).note == "ä b.csv"
        await target.deliver(delivery_of("empty", b"earlier"))
        await target.deliver(delivery_of("empty", b"", earlier_digests=(hashlib.sha256(b"earlier").hexdigest(),)))
        for name, code in (("ä b.csv", "D471"), ("../x", "D470"), ("x\r\nDELE empty", "D470")):
            with pytest.raises(Rejected) as refused:
                await target.deliver(delivery_of(name, b"two", "d2"))
            assert refused.value.code == code
    assert tree(folder) == {"ä b.csv": b"one", "empty": b""}
    async with opened("target", server, folder, exists="replace") as target:
        await target.deliver(delivery_of("empty", b"full"))
    assert tree(folder) == {"ä b.csv": b"one", "empty": b"full"}


async def test_deliveries_of_one_name_get_numbers_and_their_repeats_make_no_further_file(server: Server) -> None:
    folder = server.folder()
    async with opened("target", server, f"/~/{folder.name}", exists="number", connections=3) as target:
        for is_repeat in (False, True):
            sent = [delivery_of("a.csv", id.encode(), id, maybe_sent=is_repeat) for id in "xyz"]
            receipts = await asyncio.gather(*map(target.deliver, sent))
            assert tree(folder) == {receipt.note: item.content for receipt, item in zip(receipts, sent, strict=True)}
    assert sorted(tree(folder)) == ["a-2.csv", "a-3.csv", "a.csv"]


async def test_with_receipts_a_repeat_makes_no_file_after_the_receiver_has_taken_the_first(server: Server) -> None:
    folder, receipts = server.folder(), server.folder()
    server.put(receipts / "old.esb-receipt", b"")
    os.utime(receipts / "old.esb-receipt", (1e9, 1e9))
    async with opened("target", server, folder, receipts=str(receipts)) as target:
        await target.deliver(delivery_of("a", b"one"))
        with pytest.raises(Rejected):
            await target.deliver(delivery_of("a", b"two", "d2"))
        assert len(tree(receipts)) == 1
        (folder / "a").unlink()
        await target.deliver(delivery_of("a", b"one", maybe_sent=True))
        assert tree(folder) == {}
        await target.deliver(delivery_of("a", b"two", "d2", maybe_sent=True))
    assert tree(folder) == {"a": b"two"}


async def test_an_interrupted_upload_is_invisible_and_is_resumed(server: Server) -> None:
    folder, readings = server.folder(), []

    async def stream() -> AsyncIterator[bytes]:
        readings.append(True)
        for start in range(0, len(LARGE), 100_000):
            if len(readings) == 2 and start > 3_200_000:  # the first reading is for the checksum
                await asyncio.Event().wait()
            yield LARGE[start : start + 100_000]

    delivery = replace(delivery_of("large", LARGE), content=None, stream=stream)
    async with opened("target", server, folder) as target:
        attempt = asyncio.create_task(target.deliver(delivery))
        await until(lambda: [path for path in folder.iterdir() if path.stat().st_size > 3_050_000])
        attempt.cancel()
        await asyncio.wait([attempt])
        (part,) = folder.iterdir()
        assert part.name.startswith(".")
        assert delivery.exchange.is_unsent
        with part.open("r+b") as file:
            file.write(b"kept")
            file.seek(2_900_000)
            file.write(b"gap")
        await target.deliver(delivery)
    assert tree(folder) == {"large": b"kept" + LARGE[4:]}


async def test_a_folder_that_cannot_be_written_is_tried_again(server: Server) -> None:
    folder = server.folder()
    folder.chmod(0o555)
    async with opened("target", server, folder) as target:
        with pytest.raises(Unavailable) as failed:
            await target.deliver(delivery_of("a", b"a"))
        assert failed.value.code == "D472"
        folder.chmod(0o755)
        await target.deliver(delivery_of("a", b"a"))
    assert tree(folder) == {"a": b"a"}


@pytest.mark.parametrize("earlier", [b"id,line,reason\nb,3,line 3: bad\n", b"id,line,reason\nx,9,line 9: other\n"])
async def test_refused_rows_replace_only_a_file_whose_rows_they_include(server: Server, earlier: bytes) -> None:
    folder, store = server.folder(), Store(services_for(server))
    server.put(folder / "bad/a.bad.csv", earlier)
    rows = [(2, b"id\na\n", "line 2: refused"), (3, b"id\nb\n", "line 3: bad")]
    store.services.refused = [RefusedRows("uid", "orders", "a.csv", "", [1], rows)]
    assert await run_until(server, folder, store) == "up"
    both = b"id,line,reason\na,2,line 2: refused\nb,3,line 3: bad\n"
    kept = {"bad/a.bad.csv": earlier, "bad/a-2.bad.csv": both}
    assert tree(folder) == (kept if b"other" in earlier else {"bad/a.bad.csv": both})


@pytest.mark.soak(ci_step=3)
async def test_a_bus_carries_files_between_servers_and_returns_bad_data(server: Server, tmp_path: Path) -> None:
    drop, out, word = server.folder(), server.folder(), component_for("source", server).name
    server.put(drop / "rows.csv", b"id,qty\n1,2\n3,4,5\n")
    server.put(drop / "large.bin", LARGE)
    if isinstance(server, Sshd):
        secret, login = server.key.read_text(), [f'host_key = "{server.host_key}"', 'key = "secret:login"']
    elif isinstance(server, Samba):
        secret, login = PASSWORD, [f'user = "{ACCOUNT.pw_name}"', 'password = "secret:login"']
    else:
        secret, login = PASSWORD, [f'tls = {{ ca = "{server.ca}" }}', 'password = "secret:login"']
    (tmp_path / "login").write_text(secret)
    (tmp_path / "login").chmod(0o600)
    source = ", ".join([f'{word} = "{server.url(drop)}"', *login, 'settled = "10ms"', 'every = "50ms"'])
    text = "\n".join([
        'esb = 2\n[defaults]\nowner = "a@example.org"\n[secrets]\nlogin = "file:login"',
        f'[target.out]\n{word} = "{server.url(out)}"\nname = "{{source.name}}"\ntimeout = "5m"', *login,
        f'[route.large]\nfrom = {{ {source}, match = "*.bin", after = "delete" }}\nto = ["out"]',
        f'[route.rows]\nfrom = {{ {source}, match = "*.csv" }}\nto = ["out"]',
        'do = [{ read = "csv" }, { split = "rows" }, { write = "json" }]',
    ])  # fmt: skip
    async with file_bus(tmp_path, text):
        await until(lambda: sorted(path.name for path in out.iterdir()) == ["large.bin", "rows.csv"])
        await until(lambda: sorted(path.name for path in drop.iterdir()) == ["bad", "done"])
    assert tree(out) == {"large.bin": LARGE, "rows.csv": b'{"id":"1","qty":"2"}'}
    assert sorted(tree(drop)) == ["bad/rows.bad.csv", "done/rows.csv"]
    assert b"3,4,5" in tree(drop)["bad/rows.bad.csv"]

    async def has_states(*states: str) -> bool:
        return sorted(item.state for item in await bus.store.read(read_problems)) == list(states)

    text += f'\n[route.strict]\nfrom = {{ {source}, match = "*.json" }}\nto = ["out"]'
    text += '\ndo = [{ read = "json", bad = "reply 422" }]'
    for name in ("a.json", "b.json"):
        server.put(drop / name, b"{\n")
    async with file_bus(tmp_path, text):
        await until(lambda: len(list(drop.glob("bad/*.json"))) == 2)
    async with file_bus(tmp_path, text) as bus:
        assert await has_states("degraded", "degraded"), "rejected files are problems, also after a restart"
        (drop / "bad/a.json").unlink()
        server.put(drop / "b.part", b"{}")
        (drop / "b.part").rename(drop / "b.json")
        await until(lambda: has_states("up"))
