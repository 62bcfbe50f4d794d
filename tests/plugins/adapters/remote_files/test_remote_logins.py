"""Connections of `sftp` and `ftp`: host keys, certificates, logins, lost connections, listings and wrong options."""

import ssl
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import aioftp
import asyncssh
import pytest
from esb_plugins.adapters.remote_files import ftp_listing
from esb_plugins.adapters.remote_files.session import UNKNOWN_SIZE, Entry, Refused
from esb_plugins.file_kit.source_rules import IS_LINK
from support.certificates import Authority
from support.fault_proxy import Proxy
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.ports import free_port
from support.remote_folders import COMPONENTS, Server, delivery_of, opened, services_for, tree
from support.servers.sshd import Sshd, running_sshd
from support.servers.vsftpd import PASSWORD, Vsftpd, running_vsftpd
from support.waiting import until

from esb import DeliveryError, OptionError, Unavailable

OTHER_KEY = "SHA256:" + "A" * 43


@pytest.fixture(scope="module")
def sshd() -> Iterator[Sshd]:
    with running_sshd() as server:
        yield server


async def failure(server: Server, services: FakeServices | None = None, **given: Any) -> str:
    """The error of a delivery, which has left nothing on the server."""
    folder = server.folder()
    async with opened("target", server, folder, services, **given) as target:
        with pytest.raises(DeliveryError) as failed:
            await target.deliver(delivery_of("a", b"a"))
    assert tree(folder) == {}
    return f"{failed.value.code} {failed.value}"


async def round_trip(server: Server, services: FakeServices | None = None, path: str = "", **given: Any) -> None:
    folder, accept = server.folder(path), FakeAccept()
    async with opened("target", server, folder, services, **given) as target:
        await target.deliver(delivery_of("a b.txt", b"one\r\ntwo\n"))
    async with opened("source", server, folder, services, **given) as source, running(source, accept):
        await until((folder / "done/a b.txt").exists)
    assert [item.body for item in accept.taken] == [b"one\r\ntwo\n"]


async def test_an_unknown_host_key_is_refused_with_the_fingerprint_and_any_key_of_the_host_can_be_pinned(
    sshd: Sshd,
) -> None:
    error = await failure(sshd, host_key=OTHER_KEY)
    assert error.startswith("D474")
    await round_trip(sshd, host_key=error.rpartition(" ")[2])
    for key in (sshd.host_key, sshd.second_host_key):
        await round_trip(sshd, host_key=[OTHER_KEY, key])


async def test_a_key_may_have_a_passphrase_and_a_wrong_login_is_named(sshd: Sshd) -> None:
    locked = asyncssh.read_private_key(sshd.key).export_private_key("pkcs8-pem", "open sesame").decode()
    other = asyncssh.generate_private_key("ssh-ed25519").export_private_key().decode()
    services = FakeServices(secrets={"login": locked.replace("\n", "\r\n"), "right": "open sesame", "other": other})
    await round_trip(sshd, services, passphrase="secret:right")
    assert (await failure(sshd, services)).startswith("D432 the secret of key is not a private key")
    assert (await failure(sshd, services, key="secret:absent")).startswith("D432")
    assert (await failure(sshd, services, key="secret:other")).startswith("D430")
    assert (await failure(sshd, url=sshd.url("/", free_port()))).startswith("D411")


async def test_sftp_logs_in_with_a_password(sshd: Sshd) -> None:
    """Against the server of asyncssh: OpenSSH takes passwords of system accounts only."""

    class Passwords(asyncssh.SSHServer):
        def password_auth_supported(self) -> bool:
            return True

        def validate_password(self, username: str, password: str) -> bool:
            return password == PASSWORD

    key, port = asyncssh.generate_private_key("ssh-ed25519"), free_port()
    server = Sshd(root=sshd.root, port=port, key=sshd.key, host_key=key.get_fingerprint(), second_host_key="")
    services = FakeServices(secrets={"right": PASSWORD, "wrong": "guess"})
    async with asyncssh.listen("127.0.0.1", port, server_factory=Passwords, server_host_keys=[key], sftp_factory=True):
        await round_trip(server, services, key=None, password="secret:right")
        assert (await failure(server, services, key=None, password="secret:wrong")).startswith("D430")


async def test_a_silent_or_lost_connection_is_replaced(sshd: Sshd) -> None:
    folder, services = sshd.folder(), services_for(sshd)
    async with (
        Proxy(sshd.port).serving() as proxy,
        opened("target", sshd, folder, services, url=sshd.url(folder, proxy.port)) as target,
    ):
        await target.deliver(delivery_of("a", b"a"))
        proxy.cut()
        proxy.refuse(True)
        with pytest.raises(Unavailable):
            await target.deliver(delivery_of("b", b"b"))
        await until(lambda: services.open_connections == 0)
        proxy.refuse(False)
        await target.deliver(delivery_of("b", b"b"))
        proxy.black_hole = True
        assert (await failure(sshd, url=sshd.url(folder, proxy.port), connect="100ms")).startswith("D414")
    assert tree(folder) == {"a": b"a", "b": b"b"}


@pytest.mark.vsftpd
async def test_implicit_tls_checks_the_certificate_and_the_password() -> None:
    with running_vsftpd("implicit") as server:
        await round_trip(server, implicit=True)
        assert (await failure(server, implicit=True, tls=None)).startswith("D413")
        error = await failure(server, FakeServices(secrets={"login": "guess"}), implicit=True)
        assert error.startswith("D430")
        assert "guess" not in error


@pytest.mark.vsftpd
async def test_explicit_tls_checks_the_name_and_is_not_optional() -> None:
    with running_vsftpd() as server:
        assert (await failure(server, tls={"ca": str(server.ca), "server_name": "other.test"})).startswith("D413")
    with running_vsftpd("none") as server:
        assert (await failure(server, url=server.url("/").replace("ftp:", "ftps:"))).startswith("D413 no TLS")
        await round_trip(server)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:ssl.TLSVersion:DeprecationWarning")
async def test_old_tls_is_used_only_by_choice(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    old = authority.issue("server").server()
    old.minimum_version = old.maximum_version = ssl.TLSVersion.TLSv1
    old.set_ciphers("DEFAULT:@SECLEVEL=0")
    peer, port = aioftp.Server([aioftp.User("anonymous", PASSWORD, base_path=tmp_path)], ssl=old), free_port()
    await peer.start("127.0.0.1", port)
    try:
        server = Vsftpd(root=tmp_path, port=port, ca=authority.cert)
        await failure(server, implicit=True)
        assert (await failure(server, implicit=True, legacy=True, tls=None)).startswith("D413")
        await round_trip(server, path="in", url=server.url("/in"), implicit=True, legacy=True)
    finally:
        await peer.close()


async def test_a_server_with_mlsd_and_without_epsv_is_read(tmp_path: Path) -> None:
    """Against the server of aioftp: vsftpd has no MLSD."""
    peer, port = aioftp.Server([aioftp.User("anonymous", PASSWORD, base_path=tmp_path)]), free_port()
    del peer.commands_mapping["epsv"]
    await peer.start("127.0.0.1", port)
    try:
        server = Vsftpd(root=tmp_path, port=port, ca=None)
        await round_trip(server, path="in", url=server.url("/in"))
    finally:
        await peer.close()


def day(year: int, month: int, number: int) -> float:
    return datetime(year, month, number, tzinfo=UTC).timestamp()


@pytest.mark.parametrize(
    ("line", "entry"),
    [
        ("-rw-r--r--    1 1001  1001   12 Dec 31 23:59  a 1 Jan 1 2020 b", Entry(" a 1 Jan 1 2020 b", 12, day(2026, 12, 31))),
        ("-rw-r--r--+ 1 owner 7 Jan  2  2019 no group", Entry("no group", 7, day(2019, 1, 2))),
        ("drwxr-xr-x 2 a domain users 4096 Jan  1 10:00 sub", Entry("sub", is_folder=True)),
        ("lrwxrwxrwx 1 a b 5 Jan  1 10:00 link -> a.csv", Entry("link", problem=IS_LINK)),
        ("total 12", None),
        ("01-02-27  03:04PM                1,234 a b.csv", Entry("a b.csv", 1234, day(2027, 1, 2))),
        ("01-02-2027  15:04       <DIR>          sub", Entry("sub", is_folder=True)),
    ],
)  # fmt: skip
def test_listings_of_unix_and_dos_are_read(line: str, entry: Entry | None) -> None:
    assert ftp_listing.parse_line(line, datetime(2027, 1, 5, tzinfo=UTC)) == entry


def test_a_listing_of_an_unknown_format_does_not_count_as_empty() -> None:
    with pytest.raises(Refused, match="unknown format"):
        ftp_listing.parse_line("ORDERS.TXT;1  2/4  1-JAN-2027 10:00", datetime.now(UTC))
    assert "unknown format" in ftp_listing.parse_facts("perm=r; a.csv").problem
    assert ftp_listing.parse_facts("type=file; a.csv") == Entry("a.csv", UNKNOWN_SIZE)


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ({"host_key": []}, "host_key is missing"),
        ({"host_key": "MD5:12:34"}, "neither a SHA256 fingerprint"),
        ({"key": None}, "the login is missing"),
        ({"url": "sftp://a:hunter2@h/in"}, "contains a password"),
        ({"url": "sftp://a:hunter2/x@h/in"}, "not valid"),
        ({"url": "ftp://a@h/in"}, "not the URL of a folder on an SFTP server"),
        ({"url": "sftp://h/in"}, "no user"),
        ({"url": "sftp://a@h/in/*.csv"}, "must end with a folder"),
        ({"match": "*.{csv,txt}"}, "braces"),
        ({"done": "/in/"}, "another folder"),
        ({"done": "old", "after": "delete"}, "no effect"),
        ({"rename": False}, "cannot be moved"),
        ({"unpack": {"files": 0}}, "a limit must be 1 or more"),
    ],
)
def test_wrong_options_are_refused_with_their_cause(given: dict[str, Any], words: str) -> None:
    component = COMPONENTS["source", "sftp"]
    options = options_of(component, **{"url": "sftp://a@h/in", "host_key": OTHER_KEY, "key": "secret:k"} | given)
    with pytest.raises(OptionError, match=words) as refused:
        component.check(options)
    assert "hunter2" not in str(refused.value)


async def test_a_probe_logs_in_and_misses_the_folder_of_a_source(sshd: Sshd) -> None:
    component, context = COMPONENTS["source", "sftp"], make_context(services_for(sshd))
    login = {"host_key": sshd.host_key, "key": "secret:login"}
    assert "logged in" in await component.probe(options_of(component, url=sshd.url(""), **login), context)
    with pytest.raises(Unavailable, match="cannot be listed"):
        await component.probe(options_of(component, url=sshd.url("/~/absent"), **login), context)
