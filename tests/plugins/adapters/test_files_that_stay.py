"""A source that cannot remove a file says so, also if the other side confirms the removal."""

import os
import shutil
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.aws.s3_session import S3Session
from esb_plugins.adapters.remote_files.components import SECRET
from esb_plugins.adapters.remote_files.ftp import FtpSession
from esb_plugins.adapters.remote_files.session import Refused
from esb_plugins.adapters.remote_files.sftp import SftpSession
from esb_plugins.adapters.remote_files.smb import SmbSession
from support.file_sources import FILE_SOURCES, source_folder
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.remote_folders import COMPONENTS
from support.waiting import until

SESSIONS = {"s3": S3Session, "ftp": FtpSession, "sftp": SftpSession, "smb": SmbSession}


def ignore_removals(kind: str, patch: pytest.MonkeyPatch) -> None:
    """Lets each deletion succeed without effect. A move to `done` leaves the file too."""

    async def ignore(*arguments: Any) -> None:
        pass

    async def rename_outside_done(session: Any, path: str, new_path: str) -> None:
        if "/done/" not in new_path:
            await rename(session, path, new_path)

    if kind == "file":
        unlink = os.unlink
        is_removal = lambda path: "/work/" in str(path) and (Path(path).parent.parent / "done").exists()  # noqa: E731
        patch.setattr(os, "unlink", lambda path: None if is_removal(path) or "-2." in Path(path).name else unlink(path))
        return
    patch.setattr(SESSIONS[kind], "remove", ignore)
    if kind != "s3":  # it moves by a copy and a deletion
        rename = SESSIONS[kind].rename
        patch.setattr(SESSIONS[kind], "rename", rename_outside_done)


def test_each_source_with_the_option_after_is_tested_here_or_with_the_mails() -> None:
    sources = {name: item for (kind, name), item in COMPONENTS.items() if kind == "source"}
    assert {name for name, item in sources.items() if "after" in item.options.__struct_fields__} == {
        *FILE_SOURCES,
        "imap",
    }


@pytest.mark.slow
@pytest.mark.parametrize("after", ["move", "delete"])
@pytest.mark.parametrize("kind", FILE_SOURCES)
async def test_a_file_that_stays_is_a_problem_until_it_can_be_removed(tmp_path: Path, kind: str, after: str) -> None:
    component = COMPONENTS["source", kind]
    services = FakeServices(secrets={"login": SECRET})
    accept = FakeAccept()
    async with source_folder(kind, tmp_path) as folder:
        options = options_of(component, settled="0s", after=after, **folder.options)
        folder.put("a", b"1\n")
        async with component.open(options, make_context(services, every=0.01)) as source, running(source, accept):
            with pytest.MonkeyPatch.context() as patch:
                ignore_removals(kind, patch)
                await until(lambda: len(services.healths) > 3)
                for _, state, reason in services.healths[1:]:
                    assert state == "degraded" and "still there, although its removal was confirmed" in reason
            await until(lambda: services.healths[-1][1] == "up")
        assert folder.list_files() == (["done/a"] if after == "move" else [])
    assert len({item.incoming.source_id for item in accept.taken}) == 1


@pytest.mark.slow
@pytest.mark.parametrize("trigger", [None, "ready"])
@pytest.mark.parametrize("confirms", [True, False])
async def test_a_server_that_renames_by_copying_and_cannot_delete_doubles_no_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, confirms: bool, trigger: str | None
) -> None:
    async def remove(session: Any, path: str) -> None:
        if not confirms:
            raise Refused("permission denied")

    async def rename(session: Any, path: str, new_path: str) -> None:
        shutil.copy(folder.path / path.partition("/in/")[2], folder.path / new_path.partition("/in/")[2])
        await remove(session, path)

    monkeypatch.setattr(SftpSession, "remove", remove)
    monkeypatch.setattr(SftpSession, "rename", rename)
    component = COMPONENTS["source", "sftp"]
    accept = FakeAccept()
    async with source_folder("sftp", tmp_path) as folder:
        options = options_of(component, settled="0s", match="a", trigger=trigger, **folder.options)
        folder.put("a", b"1\n")
        folder.put("ready", b"")
        for _ in range(2):
            services = FakeServices(secrets={"login": SECRET})
            async with component.open(options, make_context(services, every=0.01)) as source, running(source, accept):
                await until(lambda services=services: len(services.healths) > 4)
            assert services.healths[-1][1] == "degraded"
        assert len([name for name in folder.list_files() if name.startswith("a.esb-")]) <= 1
    assert len({item.incoming.source_id for item in accept.taken}) <= 1
