"""The target `sftp` against servers that take uploads away, or allow little more than writing."""

import asyncio
import os
from pathlib import Path
from typing import Any

import asyncssh
import pytest
from support.remote_folders import delivery_of, tree
from support.scripted_file_servers import opened_at, sftp_server

from esb import DeliveryError, MaybeSent, Rejected, Unavailable

BODY = b"id,total\n1,10.50\n"


def taking(taken: list[str], when: str, *, cuts: bool = False) -> type[asyncssh.SFTPServer]:
    """A server that passes a file on at its `close`, before its `rename` or after it (`renamed`). With `cuts` the
    answer for the first file is lost."""

    class Gateway(asyncssh.SFTPServer):
        def take(self, step: str, path: bytes) -> None:
            if step == when:
                taken.append(Path(os.fsdecode(path)).name)
                Path(os.fsdecode(path)).unlink()
                if cuts and len(taken) == 1:
                    self.connection.abort()

        def close(self, file: Any) -> None:
            super().close(file)
            self.take("close", file.name)

        def rename(self, old: bytes, new: bytes) -> None:
            self.take("rename", self.map_path(old))
            super().rename(old, new)
            self.take("renamed", self.map_path(new))

    return Gateway


def refusing(*operations: str) -> type[asyncssh.SFTPServer]:
    def refuse(*given: Any) -> None:
        raise asyncssh.SFTPPermissionDenied("Permission denied")

    return type("Refusing", (asyncssh.SFTPServer,), dict.fromkeys(operations, refuse))


async def failure(target: Any, **fields: Any) -> DeliveryError:
    with pytest.raises(DeliveryError) as failed:
        await target.deliver(delivery_of("a.csv", BODY, **fields))
    return failed.value


@pytest.mark.slow
@pytest.mark.parametrize(("when", "given"), [("close", {}), ("close", {"verify": False}), ("rename", {})])
async def test_a_vanished_upload_is_parked_until_it_is_released(tmp_path: Path, when: str, given: Any) -> None:
    taken: list[str] = []
    async with sftp_server(tmp_path, taking(taken, when)) as server, opened_at("target", server, **given) as target:
        error = await failure(target)
        assert isinstance(error, MaybeSent)
        assert (error.code, error.is_answered, len(taken)) == ("D850", True, 1)
        assert "write rename = false" in str(error)
        await failure(target, maybe_sent=True)
    assert len(taken) == 2


@pytest.mark.slow
@pytest.mark.parametrize(("when", "given"), [("close", {}), ("renamed", {}), ("close", {"rename": False})])
async def test_a_file_that_was_taken_while_the_answer_was_lost_is_not_sent_again(tmp_path: Path, when: str, given: Any):
    taken: list[str] = []
    gateway = taking(taken, when, cuts=True)
    async with sftp_server(tmp_path, gateway) as server, opened_at("target", server, **given) as target:
        assert (await failure(target)).code == "D453"
        assert (await failure(target, maybe_sent=True)).code == "D850"
    assert len(taken) == 1


async def test_a_repeat_after_a_crash_says_that_it_may_be_a_second_file(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with sftp_server(tmp_path) as server, opened_at("target", server, receipts=False) as target:
        receipt = await target.deliver(delivery_of("a.csv", BODY, maybe_sent=True))
    assert receipt.note == "a.csv; the receiver may have taken an earlier upload"
    assert "W850" in caplog.text


async def test_without_rename_a_file_that_is_taken_at_once_is_delivered(tmp_path: Path) -> None:
    taken: list[str] = []
    async with (
        sftp_server(tmp_path, taking(taken, "close")) as server,
        opened_at("target", server, rename=False) as target,
    ):
        assert (await target.deliver(delivery_of("a.csv", BODY))).note == "a.csv"
    assert taken == ["a.csv"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("refused", "option"), [(("rename", "posix_rename", "remove"), "rename"), (("lstat", "stat", "fstat"), "verify")]
)
async def test_a_refusal_names_the_option_that_avoids_it(tmp_path: Path, refused: Any, option: str) -> None:
    async with sftp_server(tmp_path, refusing(*refused)) as server:
        async with opened_at("target", server) as target:
            error = await failure(target)
        assert isinstance(error, Unavailable)
        assert f"write {option} = false" in str(error)
        next(tmp_path.iterdir()).unlink()
        async with opened_at("target", server, **{option: False}) as target:
            await target.deliver(delivery_of("a.csv", BODY))
    assert tree(tmp_path) == {"a.csv": BODY}


async def test_a_server_that_allows_only_writing_gets_the_file(tmp_path: Path) -> None:
    kind = refusing("rename", "remove", "lstat", "stat", "fstat", "read", "scandir", "mkdir")
    async with sftp_server(tmp_path, kind) as server, opened_at("target", server, rename=False) as target:
        await target.deliver(delivery_of("a.csv", BODY))
    assert tree(tmp_path) == {"a.csv": BODY}


@pytest.mark.slow
@pytest.mark.parametrize("size", [None, 0, 512])
async def test_an_upload_is_read_back_when_its_reported_size_differs(tmp_path: Path, size: int | None) -> None:
    kept = [5, len(BODY)]

    class WrongSize(asyncssh.SFTPServer):
        def lstat(self, path: bytes) -> Any:
            return asyncssh.SFTPAttrs(size=size, permissions=super().lstat(path).st_mode)

        def write(self, file: Any, offset: int, content: bytes) -> Any:
            return super().write(file, offset, content[: kept.pop(0)])

    async with sftp_server(tmp_path, WrongSize) as server, opened_at("target", server) as target:
        assert "after the upload the server has" in str(await failure(target))
        await target.deliver(delivery_of("a.csv", BODY))
    assert tree(tmp_path) == {"a.csv": BODY}


@pytest.mark.slow
async def test_without_rename_no_other_file_is_replaced_and_a_repeat_makes_no_further_one(tmp_path: Path) -> None:
    async with sftp_server(tmp_path) as server:
        async with opened_at("target", server, rename=False, exists="number") as target:
            for is_repeat in (False, True):
                sent = [delivery_of("a.csv", id.encode(), id, maybe_sent=is_repeat) for id in "xyz"]
                await asyncio.gather(*map(target.deliver, sent))
        async with opened_at("target", server, rename=False) as target:
            assert isinstance(await failure(target, maybe_sent=True), Rejected)
    assert sorted(tree(tmp_path).values()) == [b"x", b"y", b"z"]


@pytest.mark.slow
@pytest.mark.parametrize("is_restarted", [False, True])
async def test_without_rename_an_incomplete_file_is_written_again(tmp_path: Path, is_restarted: bool) -> None:
    class Full(asyncssh.SFTPServer):
        is_full = True

        def write(self, file: Any, offset: int, content: bytes) -> Any:
            if not Full.is_full:
                return super().write(file, offset, content)
            super().write(file, offset, content[:5])
            raise asyncssh.SFTPFailure("disk full")

    async with (
        sftp_server(tmp_path, Full) as server,
        opened_at("target", server, rename=False, exists="number") as target,
        opened_at("target", server, rename=False, exists="number") as restarted,
    ):
        error = await failure(target)
        assert isinstance(error, MaybeSent)
        assert not error.is_answered
        Full.is_full = False
        await (restarted if is_restarted else target).deliver(delivery_of("a.csv", BODY, maybe_sent=True))
    assert tree(tmp_path) == {"a.csv": BODY}


async def test_without_rename_a_receipt_prevents_a_second_file(tmp_path: Path) -> None:
    async with sftp_server(tmp_path) as server, opened_at("target", server, rename=False, receipts="seen") as target:
        await target.deliver(delivery_of("a.csv", BODY))
        (tmp_path / "a.csv").unlink()
        await target.deliver(delivery_of("a.csv", BODY, maybe_sent=True))
    assert [Path(name).parent.name for name in tree(tmp_path)] == ["seen"]


@pytest.mark.parametrize("rename", [False, True])
async def test_an_upload_of_which_the_server_keeps_only_the_name_is_parked(tmp_path: Path, rename: bool) -> None:
    class Emptying(asyncssh.SFTPServer):
        def close(self, file: Any) -> None:
            super().close(file)
            os.truncate(file.name, 0)

    async with sftp_server(tmp_path, Emptying) as server, opened_at("target", server, rename=rename) as target:
        error = await failure(target)
    assert isinstance(error, MaybeSent)
    assert (error.code, error.is_answered, "verify = false" in str(error)) == ("D850", True, True)
