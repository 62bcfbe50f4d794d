"""Sources and targets with the same server and login share their sessions."""

import asyncio
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.remote_files.ftp import FtpSession
from esb_plugins.adapters.remote_files.sftp import SftpSession
from support.plugin_context import FakeAccept, FakeServices, running
from support.remote_folders import Server, delivery_of, opened, services_for, tree
from support.servers.samba import Samba, running_samba
from support.servers.sshd import Sshd, running_sshd
from support.servers.vsftpd import Vsftpd, running_vsftpd
from support.waiting import until

from esb import Unauthorized


@pytest.fixture(scope="module")
def sshd() -> Iterator[Sshd]:
    with running_sshd(max_startups="10:30:100") as server:  # the default of OpenSSH
        yield server


@pytest.fixture(scope="module")
def vsftpd() -> Iterator[Vsftpd]:
    with running_vsftpd() as server:
        yield server


@pytest.fixture(scope="module")
def samba() -> Iterator[Samba]:
    with running_samba() as server:
        yield server


async def start_source(stack: AsyncExitStack, server: Server, services: FakeServices, name: str, size: int) -> Path:
    """Returns the path that the source's only file will have in `done`."""
    folder = server.folder()
    server.put(folder / name, b"\n" * size)
    source = await stack.enter_async_context(opened("source", server, folder, services))
    await stack.enter_async_context(running(source, FakeAccept()))
    return folder / "done" / name


async def write_file(stack: AsyncExitStack, server: Server, services: FakeServices, **given: Any) -> None:
    folder = server.folder()
    target = await stack.enter_async_context(opened("target", server, folder / "new", services, **given))
    await target.deliver(delivery_of("a", b"a"))
    assert tree(folder) == {"new/a": b"a"}


async def test_thirty_sources_need_at_most_eight_logins_and_none_is_refused(sshd: Sshd) -> None:
    services = services_for(sshd)
    log = sshd.root.parent / "log"
    logins_before = log.read_text().count("Accepted publickey")
    async with AsyncExitStack() as stack:
        paths = [await start_source(stack, sshd, services, "a", 1) for _ in range(30)]
        await until(lambda: all(path.exists() for path in paths))
        assert 1 <= log.read_text().count("Accepted publickey") - logins_before <= 8
    assert "MaxStartups" not in log.read_text()
    assert services.open_connections == 0


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=getattr(pytest.mark, name)) for name in ("sshd", "vsftpd", "samba")]
)
async def test_targets_share_a_session_unless_they_state_connections_or_another_login(
    name: str, request: pytest.FixtureRequest
) -> None:
    server = request.getfixturevalue(name)
    services = services_for(server)
    async with AsyncExitStack() as stack:
        for _ in range(3):
            await write_file(stack, server, services)
        assert services.open_connections == 1
        await write_file(stack, server, services, connections=2)
        assert services.open_connections == 2
        with pytest.raises(Unauthorized):
            await write_file(stack, server, services, password="secret:absent")


@pytest.mark.vsftpd
async def test_no_working_folder_passes_to_another_use(vsftpd: Vsftpd) -> None:
    services = services_for(vsftpd)
    async with (
        opened("target", vsftpd, "/", services) as first,
        opened("target", vsftpd, "/", services) as second,
    ):
        async with first._sessions.session() as session:
            assert isinstance(session, FtpSession)
            home = await session._command("PWD")
            await session.entries(f"{session.home}/{vsftpd.folder().name}", lambda name: False)
        async with second._sessions.session() as again:
            assert again is session
            assert await session._command("PWD") == home


async def test_long_downloads_leave_room_for_other_sources_and_targets(
    sshd: Sshd, monkeypatch: pytest.MonkeyPatch
) -> None:
    download = SftpSession.download

    async def endless_if_large(session: SftpSession, path: str, sink: Any) -> None:
        await (asyncio.Event().wait() if "large" in path else download(session, path, sink))

    monkeypatch.setattr(SftpSession, "download", endless_if_large)
    monkeypatch.setattr("esb_plugins.adapters.remote_files.pooling.LONG_TRANSFER_BYTES", 10)
    services = services_for(sshd)
    async with AsyncExitStack() as stack:
        paths = [await start_source(stack, sshd, services, "large", 11) for _ in range(10)]
        await until(lambda: not any((path.parent.parent / "large").exists() for path in paths))
        small = await start_source(stack, sshd, services, "small", 1)
        await until(small.exists)
        await write_file(stack, sshd, services)
        assert services.open_connections <= 8
