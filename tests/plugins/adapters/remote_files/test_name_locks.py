"""Uploads wait for each other only where they may get the same name."""

import asyncio
import os
from pathlib import Path

import asyncssh
import pytest
from support.remote_folders import delivery_of, tree
from support.scripted_file_servers import opened_at, sftp_server

pytestmark = pytest.mark.slow


class Careless(asyncssh.SFTPServer):
    """Ignores letter case and a last dot, and renames over an existing file."""

    def map_path(self, path: bytes) -> bytes:
        return super().map_path(path.lower().rstrip(b"."))

    def rename(self, old: bytes, new: bytes) -> None:
        Path(os.fsdecode(self.map_path(old))).replace(os.fsdecode(self.map_path(new)))


@pytest.mark.parametrize("exists", ["error", "number"])
async def test_uploads_with_different_names_are_renamed_at_the_same_time(tmp_path: Path, exists: str) -> None:
    all_renaming = asyncio.Barrier(4)

    class Waiting(asyncssh.SFTPServer):
        async def rename(self, old: bytes, new: bytes) -> None:
            await all_renaming.wait()
            super().rename(old, new)

    names = [f"order-{number}.csv" for number in range(4)]
    async with (
        sftp_server(tmp_path, Waiting) as server,
        opened_at("target", server, connections=4, exists=exists) as target,
    ):
        await asyncio.gather(*(target.deliver(delivery_of(name, b"1", name)) for name in names))
    assert sorted(tree(tmp_path)) == names


@pytest.mark.parametrize("rename", [True, False])
async def test_uploads_that_may_get_one_name_do_not_replace_each_other(tmp_path: Path, rename: bool) -> None:
    names = ["a.csv", "A.CSV", "a.csv.", "a.csv", "a-2.csv", "A-2.csv", "a-3.csv", "a-2-2.csv"] * 2
    deliveries = [delivery_of(name, b"%02d" % number, str(number)) for number, name in enumerate(names)]
    options = {"connections": 8, "exists": "number", "rename": rename}
    async with sftp_server(tmp_path, Careless) as server, opened_at("target", server, **options) as target:
        await asyncio.gather(*map(target.deliver, deliveries))
    assert sorted(tree(tmp_path).values()) == [item.content for item in deliveries]
