"""What only SMB has, against Samba. test_remote_files.py has the promises that it shares with SFTP."""

import asyncio
import random
import stat
import threading
from collections.abc import Iterator
from contextlib import aclosing
from typing import Any

import pytest
import smbclient
from esb_plugins.adapters.remote_files import smb, smb_share
from esb_plugins.adapters.remote_files.components import log_in, probe
from esb_plugins.adapters.remote_files.options import SmbSourceOptions, address_of, check_options
from esb_plugins.adapters.remote_files.session import Entry
from smbprotocol.file_info import FileFullDirectoryInformation
from support.fault_proxy import Proxy
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.remote_folders import component_for, delivery_of, login_for, opened, services_for, tree
from support.servers.file_server import ACCOUNT
from support.servers.samba import Samba, running_samba
from support.waiting import until

from esb import OptionError, Rejected, Unauthorized, Unavailable


@pytest.fixture(scope="module")
def samba() -> Iterator[Samba]:
    with running_samba("server smb encrypt = required\nserver signing = mandatory\nmap to guest = never") as started:
        yield started


async def polled(services: FakeServices) -> str:
    """Waits until a whole poll has begun and ended. Returns the health after it."""
    known = len(services.healths)
    await until(lambda: len(services.healths) > known + 1)
    return " ".join(services.healths[-1][-2:]).strip()


def source_options(server: Samba, url: str, **given: Any) -> Any:
    return options_of(component_for("source", server), url=url, **login_for(server) | given)


@pytest.mark.parametrize(
    ("mode", "sharing", "after"),
    [("ab", None, "delete"), ("ab", "rwd", "move"), ("ab", "rwd", "leave"), ("rb", "r", "delete")],
    ids=["alone", "a writer that allows renaming", "a writer, and no renaming", "a reader"],
)
async def test_a_file_that_is_open_elsewhere_waits_and_holds_up_no_other(samba: Samba, mode, sharing, after) -> None:
    folder, services, accept = samba.folder(), services_for(samba), FakeAccept()
    for name in "ab":
        samba.put(folder / name, name.encode())
    with samba.client() as login:
        held = smbclient.open_file(samba.unc(folder / "a"), mode, buffering=0, share_access=sharing, **login)
        async with opened("source", samba, folder, services, after=after) as source, running(source, accept):
            with held:
                assert await polled(services) == "up"
                assert ([item.body for item in accept.taken], (folder / "a").exists()) == ([b"b"], True)
                if mode == "ab":
                    held.write(b" and the rest")
            assert await polled(services) == "up"
    assert [item.body for item in accept.taken] == [b"b", b"a and the rest" if mode == "ab" else b"a"]


async def test_a_delivery_waits_while_the_file_that_it_replaces_is_open(samba: Samba) -> None:
    folder = samba.folder()
    samba.put(folder / "a", b"old")
    async with opened("target", samba, folder, exists="replace") as target:
        with samba.client() as login, smbclient.open_file(samba.unc(folder / "a"), "rb", share_access="r", **login):
            with pytest.raises(Unavailable):
                await target.deliver(delivery_of("a", b"new"))
            assert (folder / "a").read_bytes() == b"old"
        await target.deliver(delivery_of("a", b"new"))
    assert tree(folder) == {"a": b"new"}


async def test_a_delivered_file_is_not_hidden_although_its_temporary_name_was(samba: Samba) -> None:
    folder = samba.folder()
    async with opened("target", samba, folder) as target:
        await target.deliver(delivery_of("a.csv", b"a"))
    with samba.client() as login:
        assert not smbclient.stat(samba.unc(folder / "a.csv"), **login).st_file_attributes & stat.FILE_ATTRIBUTE_HIDDEN


async def test_a_name_that_windows_would_refuse_or_change_is_rejected_and_case_does_not_count(samba: Samba) -> None:
    folder = samba.folder()
    async with opened("target", samba, folder) as target:
        await target.deliver(delivery_of("Console.csv", b"one"))
        names = ["Console.csv:stream", "up\\..\\x", "09:30.csv", "a?.csv", "a.", "a ", "NUL.txt", "console.CSV"]
        for name, code in zip(names, ["D470"] * 7 + ["D471"], strict=True):
            with pytest.raises(Rejected) as refused:
                await target.deliver(delivery_of(name, b"two", "d2"))
            assert refused.value.code == code, name
    assert tree(folder) == {"Console.csv": b"one"}


async def test_the_folder_for_stored_files_is_not_read_again_under_another_case(samba: Samba) -> None:
    folder, services, accept = samba.folder(), services_for(samba), FakeAccept()
    samba.put(folder / "Done" / "old", b"old")
    samba.put(folder / "new", b"new")
    async with opened("source", samba, folder, services, recursive=True) as source, running(source, accept):
        await polled(services)
        await polled(services)
    assert ([item.body for item in accept.taken], sorted(tree(folder))) == ([b"new"], ["Done/new", "Done/old"])


async def test_a_folder_of_many_files_is_listed_completely(samba: Samba) -> None:
    folder, names = samba.folder(), {f"{number}-{'x' * 200}" for number in range(300)}
    for name in names:
        (folder / name).touch()
    async with aclosing(
        await log_in(source_options(samba, samba.url(folder)), make_context(services_for(samba)))
    ) as session:
        assert {entry.name for entry in await session.entries(str(folder), bool)} == names


async def test_a_dfs_root_is_used_and_a_link_in_it_is_named(samba: Samba) -> None:
    folder, services = samba.folder(), services_for(samba)
    (folder / "away").symlink_to("msdfs:127.0.0.1\\other")
    url = f"smb://127.0.0.1:{samba.port}/namespace/{folder.name}"
    async with opened("target", samba, folder, url=url, receipts="~/receipts") as target:
        await target.deliver(delivery_of("a", b"a"))
    assert len(tree(samba.root / "receipts")) == 1
    accept = FakeAccept()
    async with opened("source", samba, folder, services, url=url) as source, running(source, accept):
        assert "away is not read: it is a DFS link" in await polled(services)
    assert tree(folder) == {"done/a": b"a"}
    with pytest.raises(Unavailable, match=r"behind a DFS link\. Write the URL of the server"):
        await probe(source_options(samba, f"{url}/away/in"), make_context(services))


async def test_a_refused_login_and_a_missing_share_are_named(samba: Samba) -> None:
    context, url = make_context(services_for(samba)), samba.url(samba.root)
    for user in (f"FILES\\{ACCOUNT.pw_name}", ACCOUNT.pw_name.upper()):
        assert "logged in" in await probe(source_options(samba, url, user=user, encrypt=False), context)
    with pytest.raises(Unauthorized, match="refuses the login of"):
        await probe(source_options(samba, url), make_context(FakeServices(secrets={"login": "wrong"})))
    with pytest.raises(Unavailable, match="no such share"):
        await probe(source_options(samba, f"smb://127.0.0.1:{samba.port}/absent"), context)


async def test_a_lost_or_silent_connection_is_replaced_and_leaves_no_thread(samba: Samba) -> None:
    folder = samba.folder()
    async with (
        Proxy(samba.port).serving() as proxy,
        opened("target", samba, folder, url=samba.url(folder, proxy.port)) as target,
    ):
        await target.deliver(delivery_of("a", b"a"))
        proxy.cut()
        try:
            await target.deliver(delivery_of("b", b"b", "d2"))
        except Unavailable:  # unless the session was idle for long enough to be tried first
            await target.deliver(delivery_of("b", b"b", "d2"))
        proxy.black_hole = True
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(target.deliver(delivery_of("c", b"c", "d3")), 0.05)
        proxy.black_hole = False
        await target.deliver(delivery_of("c", b"c", "d3"))
    assert tree(folder) == {name: name.encode() for name in "abc"}
    await until(lambda: not any(thread.name.startswith(("esb-smb", "msg_worker")) for thread in threading.enumerate()))


@pytest.mark.samba
async def test_an_old_server_with_few_credits_needs_an_explicit_choice_and_a_guest_is_refused() -> None:
    content = random.Random(1).randbytes(1_200_000)
    with running_samba("server max protocol = SMB2_10\nsmb2 max credits = 4\nmap to guest = bad user") as old:
        folder, services, accept = old.folder(), services_for(old), FakeAccept()
        with pytest.raises(Unavailable, match=r"cannot encrypt\. Allow SMB 3 there, or write encrypt = false"):
            await probe(source_options(old, old.url(folder)), make_context(services))
        with pytest.raises(Unauthorized):
            await probe(source_options(old, old.url(folder), user="nobody-here", encrypt=False), make_context(services))
        async with opened("target", old, folder, encrypt=False) as target:
            await target.deliver(delivery_of("a", content))
        async with opened("source", old, folder, services, encrypt=False) as source, running(source, accept):
            await until(lambda: accept.taken)
    assert [item.body for item in accept.taken] == [content]


@pytest.mark.parametrize(
    ("name", "tag", "problem"),
    [
        ("a", 0x80000013, ""),
        ("a", 0xA000000C, "it is a link, and links are not followed"),
        ("..\\a", 0, "its name is not valid"),
    ],
    ids=["deduplicated", "link", "path"],
)
def test_of_the_reparse_points_of_windows_only_links_are_not_read(name: str, tag: int, problem: str) -> None:
    found = FileFullDirectoryInformation()
    found["file_name"], found["file_attributes"], found["ea_size"] = name.encode("utf-16-le"), 0x400, tag
    found["last_write_time"] = 0
    assert smb_share._read_entry(found) == Entry(name, problem=problem)


def test_a_session_that_the_server_has_ended_is_not_used_again() -> None:
    assert isinstance(smb._error_of(0xC000035C), OSError)


@pytest.mark.parametrize(
    ("given", "sentence"),
    [
        ({"url": "smb://files"}, "must name a share"),
        ({"url": "\\\\files\\edi\\in"}, "smb://SERVER/SHARE/FOLDER"),
        ({"url": "smb://files/edi\\in"}, "must name a share"),
        ({"user": ""}, "no user"),
        ({"url": "smb://other@files/edi"}, "another user"),
        ({"password": None}, "password is missing"),
        ({"done": "/archive/in"}, "same share"),
        ({"done": "~/IN"}, "another folder"),
    ],
)
def test_wrong_options_are_named(given: dict[str, Any], sentence: str) -> None:
    with pytest.raises(OptionError) as refused:
        check_options(SmbSourceOptions(**{"url": "smb://files/edi/in", "user": "esb", "password": "secret:a"} | given))
    assert sentence in f"{refused.value} {refused.value.problems[0].hint}"


def test_the_url_may_have_the_domain_and_the_user() -> None:
    address = address_of(SmbSourceOptions(url="smb://CORP;esb@files/EDI$/new%20orders"))
    assert (address.user, address.port, address.share, address.folder) == ("CORP\\esb", 445, "EDI$", "/EDI$/new orders")
