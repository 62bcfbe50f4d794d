"""The source `sftp` against servers that leave out or misreport what the protocol makes optional."""

import io
import os
import random
import zipfile
from pathlib import Path
from typing import Any

import asyncssh
import pytest
from esb_plugins.adapters.remote_files.problems import Problems
from esb_plugins.adapters.remote_files.session import InUse
from support.file_bus import file_bus
from support.remote_folders import tree
from support.scripted_file_servers import Polled, sftp_server
from support.waiting import until

from esb import Accepted, Busy, Invalid, PlanResult
from esb.clock import SystemClock

REPORT = b"id,total\n1,10.50\n"
LARGE = random.Random(1).randbytes(300_000)
DELETE = {"after": "delete", "rename": False}


def reporting(**fields: Any) -> type[asyncssh.SFTPServer]:
    """A server that reports these attributes for every file, and no others than size, time and permissions."""

    def attributes(state: os.stat_result) -> asyncssh.SFTPAttrs:
        time = int(state.st_mtime)
        true = {"size": state.st_size, "permissions": state.st_mode, "atime": time, "mtime": time}
        return asyncssh.SFTPAttrs(**true | fields)

    class Server(asyncssh.SFTPServer):
        def fstat(self, file: Any) -> Any:
            return attributes(super().fstat(file))

        def lstat(self, path: bytes) -> Any:
            return attributes(super().lstat(path))

        async def scandir(self, path: bytes) -> Any:
            for entry in Path(os.fsdecode(self.map_path(path))).iterdir():
                yield asyncssh.SFTPName(os.fsencode(entry.name), b"?", attributes(entry.lstat()))

    return Server


class WithoutFstat(asyncssh.SFTPServer):
    def fstat(self, file: Any) -> Any:
        raise asyncssh.SFTPOpUnsupported("not supported")


class OpenFileIsEmpty(asyncssh.SFTPServer):
    def fstat(self, file: Any) -> Any:
        return asyncssh.SFTPAttrs(size=0)


class ShortAnswers(asyncssh.SFTPServer):
    def read(self, file: Any, offset: int, size: int) -> Any:
        return super().read(file, offset, min(size, 50_000))


class RefusesBehindTheEnd(asyncssh.SFTPServer):
    def read(self, file: Any, offset: int, size: int) -> Any:
        if content := super().read(file, offset, size):
            return content
        raise asyncssh.SFTPFailure("bad offset")


class Clock(SystemClock):
    """Calls `during_pause` instead of sleeping."""

    seconds = 1_800_000_000.0

    def now(self) -> float:
        return self.seconds

    def during_pause(self) -> Any:
        pass

    async def sleep(self, seconds: float) -> None:
        self.during_pause()


SERVERS = {
    "no size": reporting(size=None),
    "size 0": reporting(size=0),
    "too small a size": reporting(size=5),
    "no attributes": reporting(size=None, permissions=None, atime=None, mtime=None),
    "no fstat": WithoutFstat,
    "size 0 when open": OpenFileIsEmpty,
    "short answers": ShortAnswers,
    "refusal behind the end": RefusesBehindTheEnd,
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", SERVERS)
async def test_a_file_is_read_to_its_end_whatever_the_server_reports(tmp_path: Path, kind: str) -> None:
    (tmp_path / "sub").mkdir()
    (tmp_path / "a").write_bytes(REPORT)
    (tmp_path / "sub/b").write_bytes(LARGE)
    async with (
        sftp_server(tmp_path, SERVERS[kind]) as server,
        Polled().reading(server, recursive=True, **DELETE) as got,
    ):
        assert await got.poll() == "up"
    assert (got.bodies, tree(tmp_path)) == ([REPORT, LARGE], {})
    assert [item.incoming.about["size"] for item in got.taken] == [len(REPORT), len(LARGE)]


class EndsEarly(asyncssh.SFTPServer):
    def read(self, file: Any, offset: int, size: int) -> Any:
        return super().read(file, offset, size)[: max(5 - offset, 0)]


class FailsWithoutSize(reporting(size=None)):
    def read(self, file: Any, offset: int, size: int) -> Any:
        if offset:
            raise asyncssh.SFTPPermissionDenied("denied")
        return super().read(file, offset, 5)


@pytest.mark.parametrize(("kind", "words"), [(EndsEarly, "listed with 17"), (FailsWithoutSize, "denied")])
async def test_a_cut_file_is_neither_stored_nor_deleted(tmp_path: Path, kind: Any, words: str) -> None:
    (tmp_path / "a").write_bytes(REPORT)
    async with sftp_server(tmp_path, kind) as server, Polled().reading(server, **DELETE) as got:
        assert words in await got.poll()
    assert (got.bodies, tree(tmp_path)) == ([], {"a": REPORT})


@pytest.mark.slow
async def test_a_file_without_a_size_is_stored_only_when_two_readings_are_equal(tmp_path: Path) -> None:
    clock, pieces = Clock(), [b"12", b"12"]
    clock.during_pause = lambda: (tmp_path / "a").write_bytes(pieces.pop())
    (tmp_path / "a").write_bytes(b"1")
    async with (
        sftp_server(tmp_path, SERVERS["no attributes"]) as server,
        Polled().reading(server, clock, **DELETE) as got,
    ):
        assert "has changed between two readings" in await got.poll()
        assert await got.poll() == "up"
    assert got.bodies == [b"12"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["no size", "size 0"])
async def test_a_file_without_a_size_is_not_deleted_when_it_has_grown_since_it_was_read(tmp_path: Path, kind: str):
    class Growing(Polled):
        async def __call__(self, message: Any, /) -> Any:
            (tmp_path / "a").write_bytes(b"12")
            return await super().__call__(message)

    (tmp_path / "a").write_bytes(b"1")
    async with sftp_server(tmp_path, SERVERS[kind]) as server, Growing().reading(server, **DELETE) as got:
        assert "has changed since it was stored" in await got.poll()
    assert tree(tmp_path) == {"a": b"12"}


@pytest.mark.slow
@pytest.mark.parametrize("after", ["move", "delete"])
async def test_a_renamed_file_without_a_size_that_grows_later_is_reported(tmp_path: Path, after: str) -> None:
    clock = Clock()
    (tmp_path / "whole").write_bytes(b"all\n")
    with (tmp_path / "paused").open("wb", buffering=0) as upload:
        upload.write(b"1\n")
        async with (
            sftp_server(tmp_path, SERVERS["no attributes"]) as server,
            Polled().reading(server, clock, settled="1s", after=after) as got,
        ):
            for _ in range(3):
                assert await got.poll() == "up"
                clock.seconds += 2
            upload.write(b"3")
            clock.seconds += 31
            assert "has only 2 of 3 bytes" in await got.poll()
    assert got.bodies == [b"1\n", b"all\n"]
    assert sorted(tree(tmp_path)) == ["bad/paused", "bad/paused.reason.txt", *["done/whole"] * (after == "move")]


async def test_a_file_that_can_be_read_only_once_is_not_lost(tmp_path: Path) -> None:
    class Mailbox(SERVERS["no size"]):
        def close(self, file: Any) -> None:
            super().close(file)
            Path(os.fsdecode(file.name)).unlink()

    (tmp_path / "a").write_bytes(REPORT)
    async with sftp_server(tmp_path, Mailbox) as server, Polled().reading(server, after="leave") as got:
        assert await got.poll() == "up"
    assert got.bodies == [REPORT]


@pytest.mark.slow
async def test_max_size_holds_without_a_listed_size_and_stops_no_other_file(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(REPORT)
    (tmp_path / "b").write_bytes(b"b")
    async with (
        sftp_server(tmp_path, SERVERS["no size"]) as server,
        Polled().reading(server, max_size="5B", **DELETE) as got,
    ):
        assert "larger than max_size" in await got.poll()
        assert await got.poll() == "degraded /a is not read: it has more bytes, and max_size is 5B"
    assert (got.bodies, tree(tmp_path)) == ([b"b"], {"a": REPORT})


async def test_a_file_that_never_settles_is_named_after_an_hour(tmp_path: Path) -> None:
    clock, healths = Clock(), []
    (tmp_path / "a").write_bytes(REPORT)
    async with sftp_server(tmp_path) as server, Polled().reading(server, clock, settled="1s") as got:
        for _ in range(3):
            os.utime(tmp_path / "a", (clock.seconds, clock.seconds))
            healths.append(await got.poll())
            clock.seconds += 2000
    assert healths == ["up", "up", "degraded /a is not read: its size or time has kept changing for an hour"]


async def test_an_entry_that_may_be_a_file_or_an_empty_folder_is_named(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    async with sftp_server(tmp_path, SERVERS["no attributes"]) as server, Polled().reading(server) as got:
        assert await got.poll() == "degraded /a is not read: the server does not say whether it is a file or a folder"


async def test_a_name_with_a_slash_is_named_unless_it_is_the_whole_path(tmp_path: Path) -> None:
    class WholePaths(asyncssh.SFTPServer):
        async def scandir(self, path: bytes) -> Any:
            for name in (b"/a", b"../b"):
                yield asyncssh.SFTPName(name, attrs=asyncssh.SFTPAttrs.from_local((tmp_path / "a").stat()))

    (tmp_path / "a").write_bytes(REPORT)
    async with sftp_server(tmp_path, WholePaths) as server, Polled().reading(server, after="leave") as got:
        assert await got.poll() == "degraded / is not listed completely: the name '../b' has a slash"
    assert got.bodies == [REPORT]


def test_a_file_that_is_open_elsewhere_is_a_problem_after_an_hour() -> None:
    problems, found = Problems(), []
    for now in (0.0, 3599.0, 3600.0):
        problems.begin_poll(now)
        with problems.reporting("/a", "cannot be read"):
            raise InUse("it is open")
        found.append(problems.found)
    assert found == [[], [], ["/a cannot be read: it is open"]]


@pytest.mark.slow
@pytest.mark.parametrize(
    "offer",
    [
        {"encryption_algs": ["aes128-cbc"]},
        {"kex_algs": ["diffie-hellman-group1-sha1"]},
        {"encryption_algs": ["aes128-ctr"], "mac_algs": ["hmac-md5"]},
        {"key_type": "ssh-dss"},
    ],
    ids=["cipher", "key exchange", "mac", "host key"],
)
async def test_old_algorithms_are_used_only_by_choice(tmp_path: Path, offer: dict[str, Any]) -> None:
    (tmp_path / "a").write_bytes(REPORT)
    async with sftp_server(tmp_path, **offer) as server:
        async with Polled().reading(server) as got:
            failure = await got.poll()
            assert "write legacy = true" in failure and "D413" in failure
        async with Polled().reading(server, legacy=True, host_key="SHA256:" + "A" * 43) as got:
            assert "D474" in await got.poll()
        async with Polled().reading(server, legacy=True) as got:
            assert (await got.poll(), got.bodies) == ("up", [REPORT])


def zipped(**members: bytes) -> bytes:
    with zipfile.ZipFile(packed := io.BytesIO(), "w") as archive:
        for name, content in members.items():
            archive.writestr(name, content)
    return packed.getvalue()


@pytest.mark.slow
@pytest.mark.parametrize(("after", "left"), [("move", ["done/day.zip"]), ("delete", []), ("leave", ["day.zip"])])
async def test_an_archive_stays_until_each_of_its_files_is_stored_once(tmp_path: Path, after: str, left: list[str]):
    (tmp_path / "day.zip").write_bytes(zipped(a=b"1", b=b"2", c=b"3"))
    got = Polled([None, Busy("full")])
    async with sftp_server(tmp_path) as server:
        async with got.reading(server, unpack=True, after=after):
            await got.poll()
        assert (len(got.bodies), [name[:7] for name in tree(tmp_path)]) == (1, ["day.zip"])
        for _ in range(2):
            async with got.reading(server, unpack=True, after=after):
                assert await got.poll() == "up"
    assert (sorted(got.bodies), sorted(tree(tmp_path))) == ([b"1", b"2", b"3"], left)
    about = got.taken[-1].incoming.about
    assert (about["name"], about["archive"], about["size"]) == ("c", "day.zip", 1)
    assert not got.taken[0].incoming.body.exists()


async def test_refused_files_and_rows_of_an_archive_go_back_under_its_name(tmp_path: Path, caplog) -> None:
    async def planned() -> PlanResult:
        return PlanResult(state="open", rejected=[(2, b"3,4,5", "too many cells")])

    (tmp_path / "day.zip").write_bytes(zipped(a=b"1", b=b"2"))
    got = Polled([Invalid("no order"), Accepted(id="m", planned=planned)])
    async with sftp_server(tmp_path) as server, got.reading(server, unpack=True):
        assert await got.poll() == "up"
    files = tree(tmp_path)
    assert sorted(files) == ["bad/day.zip-1-a", "bad/day.zip-1-a.reason.txt", "bad/day.zip-2-b.bad.csv", "done/day.zip"]
    assert (files["bad/day.zip-1-a"], files["bad/day.zip-1-a.reason.txt"]) == (b"1", b"M230 no order\n")
    assert "bad/day.zip-1-a is set aside" in caplog.text


@pytest.mark.slow
async def test_a_damaged_archive_goes_to_bad_or_into_the_quarantine(tmp_path: Path, caplog) -> None:
    cut = zipped(a=b"1", b=b"2")[:-30]
    for name in ("moved", "deleted"):
        (tmp_path / "server" / name).mkdir(parents=True)
        (tmp_path / "server" / name / "day.zip").write_bytes(cut)
    (tmp_path / "login").write_text("x")
    (tmp_path / "login").chmod(0o600)
    async with sftp_server(tmp_path / "server") as server:
        keys = f'host_key = "{server["host_key"]}", password = "secret:login", settled = "0s", unpack = true'
        text = "\n".join([
            'esb = 2\n[defaults]\nowner = "a@example.org"\n[secrets]\nlogin = "file:login"\n[target.out]\nfile = "out"',
            f'[route.moved]\nto = ["out"]\nfrom = {{ sftp = "{server["url"]}moved", {keys} }}',
            '[route.deleted]\nto = ["out"]',
            f'from = {{ sftp = "{server["url"]}deleted", {keys}, after = "delete", rename = false }}',
        ])  # fmt: skip
        async with file_bus(tmp_path, text) as bus:
            expected = ["moved/bad/day.zip", "moved/bad/day.zip.reason.txt"]
            await until(
                lambda: (
                    sorted(str(path.relative_to(tmp_path / "server")) for path in tmp_path.glob("server/**/day*"))
                    == expected
                )
            )
            await until(lambda: "bad/day.zip is set aside" in caplog.text)
            states = await bus.store.query(lambda db: db.execute("SELECT state FROM message").fetchall())
    assert [state for (state,) in states] == ["quarantined"]
    assert tree(tmp_path / "server")["moved/bad/day.zip.reason.txt"].startswith(b"M296 the archive is refused")
    assert tree(tmp_path / "out") == {}
