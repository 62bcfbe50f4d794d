"""A file gets its name only when the server has stored it, and counts as delivered only with that name."""

import aioftp
import asyncssh
import pytest
from esb_plugins.adapters.remote_files import smb_peer
from support.durable_targets import (
    assert_awaits_confirmation,
    deliver_in_each_way,
    is_delivered,
    target_with_peer,
)

from esb import Script

pytestmark = pytest.mark.slow


async def test_the_target_sftp_waits_for_the_rename(tmp_path):
    await assert_awaits_confirmation("sftp", tmp_path, refusal="later")


async def test_the_target_ftp_waits_for_the_rename(tmp_path):
    await assert_awaits_confirmation("ftp", tmp_path, refusal="later")


async def test_the_target_smb_waits_for_the_rename(tmp_path):
    await assert_awaits_confirmation("smb", tmp_path, refusal="later")


async def last_steps(kind, folder, monkeypatch, server, *methods):
    """The last two calls of these methods of the server before the rename, which its script receives."""
    steps = []

    def record(owner, name):
        method = getattr(owner, name)

        def recording(*arguments):
            steps.append(name)
            return method(*arguments)

        monkeypatch.setattr(owner, name, recording)

    record(Script, "receive")
    for name in methods:
        record(server, name)
    await deliver_in_each_way(kind, folder, receipts=False)
    return steps[: steps.index("receive")][-2:]


async def test_the_target_sftp_syncs_the_file_before_the_rename(tmp_path, monkeypatch):
    assert await last_steps("sftp", tmp_path, monkeypatch, asyncssh.SFTPServer, "write", "fsync") == ["write", "fsync"]


async def test_the_target_smb_flushes_the_file_before_the_rename(tmp_path, monkeypatch):
    steps = await last_steps("smb", tmp_path, monkeypatch, smb_peer.PeerConnection, "_write", "_flush")
    assert steps == ["_write", "_flush"]


async def test_the_target_ftp_renames_no_file_whose_transfer_the_server_has_not_confirmed(tmp_path, monkeypatch):
    write_response = aioftp.Server.write_response

    async def with_full_disk(server, stream, code, *text):
        await write_response(server, stream, "452" if code == "226" else code, *text)

    monkeypatch.setattr(aioftp.Server, "write_response", with_full_disk)
    async with target_with_peer("ftp", tmp_path, receipts=False) as session:
        assert not await is_delivered(session.target, "deliver", session.new_delivery())
        assert not session.script.seen
