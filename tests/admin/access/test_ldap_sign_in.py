"""People sign in at a directory, which is Debian's slapd, and their groups give them rights."""

import asyncio
import socket
from base64 import b64encode
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from support.certificates import Authority
from support.page_bus import open_page_bus
from support.ports import free_port
from support.servers.slapd import BASE, Slapd, entry, running_slapd
from support.users import SECTIONS

from esb import Caller, Credentials
from esb.admin.monitoring.status import read_status
from esb.auth.auths import open_auth
from esb.cli.client import call_http
from esb.config.loader import load
from esb.errors import ProviderUnavailable, Unauthorized
from esb.network.callers.ldap_names import comparable_dn
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

PASSWORD = "Grüße:\u00a0½ (*)"
"""SASLprep would change it."""
JOHN = r"cn=Doe\, John (IT)"
ELSEWHERE = "cn=guests,dc=other,dc=org"
ACCOUNT = f'user = "cn=esb,{BASE}"\npassword = "secret:ldap"'
CONFIG = """
esb = 2
[secrets]
ldap = "file:ldap.secret"
[group.operators]
auth = "corp"
name = "CN=Operators, DC=Example, DC=org"
role = "operator"
[auth.corp]
ldap = "{url}"
ca = "{ca}"
base = "{base}"
{more}
"""


def person(dn: str, name: str, **attributes: Any) -> str:
    usual = {"objectClass": ["person", "extensibleObject"], "cn": name, "sn": name, "userPassword": PASSWORD}
    return entry(dn, **{**usual, **attributes})


def group(name: str, members: list[str], **attributes: Any) -> str:
    listed = [f"{member},{BASE}" for member in members]
    return entry(f"cn={name}", objectClass="groupOfNames", cn=name, member=listed, **attributes)


ENTRIES = "".join([
    person("cn=esb", "esb", userPassword="of the account"),
    person("cn=ann", "ann", sAMAccountName="Ann", userPrincipalName="ann@example.org",
           memberOf=[f"cn=night,{BASE}", f"cn=far,ou=branch,{BASE}", ELSEWHERE]),
    person(JOHN, "Doe, John (IT)", uid="john"),
    person("cn=ada", "ada", uid="ada"), person("cn=nils", "nils", uid="nils"),
    person("cn=twin1", "twin1", uid="twin"), person("cn=twin2", "twin2", uid="twin"),
    person("cn=mia", "mia", uid="mia", memberOf=[f"cn=g{number},{BASE}" for number in range(400)]),
    *(group(f"g{number}", ["cn=mia"]) for number in range(400)),
    entry("cn=unique", objectClass="groupOfUniqueNames", cn="unique", uniqueMember=f"cn=mia,{BASE}"),
    group("night", ["cn=ann", JOHN, "cn=operators", "cn=ada"], memberOf=f"cn=operators,{BASE}"),
    group("operators", ["cn=night"], memberOf=f"cn=night,{BASE}"),
])  # fmt: skip


@pytest.fixture(scope="module")
def referred() -> Iterator[socket.socket]:
    """The port to which the directory refers for `ou=branch`. Nobody may connect to it."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()


@pytest.fixture(scope="module")
def slapd(tmp_path_factory: pytest.TempPathFactory, referred: socket.socket) -> Iterator[Slapd]:
    url = f"ldap://127.0.0.1:{referred.getsockname()[1]}/ou=branch,{BASE}"
    referral = entry("ou=branch", objectClass=["referral", "extensibleObject"], ou="branch", ref=url)
    with running_slapd(tmp_path_factory.mktemp("slapd"), ENTRIES + referral) as server:
        yield server


def configure(server: Slapd, **changes: Any) -> str:
    usual = {"url": f"ldaps://127.0.0.1:{server.tls_port}", "ca": server.ca, "base": BASE, "more": ACCOUNT}
    return CONFIG.format(**{**usual, **changes})


def basic(name: str, password: str = PASSWORD) -> dict[str, str]:
    return {"authorization": f"Basic {b64encode(f'{name}:{password}'.encode()).decode()}"}


class Account:
    def __init__(self, password: str) -> None:
        self.secret = lambda reference: password


async def log_in(
    folder: Path, text: str, name: str, password: str = PASSWORD, account: str = "of the account"
) -> Caller:
    spec = load(write_config(folder, text, {}), load_plugins()).auth["corp"]
    return await open_auth(spec, Account(account)).authenticate(Credentials(headers=basic(name, password)))


@pytest.mark.parametrize(
    ("typed", "name"), [("ANN", "ann"), ("ann@example.org", "ann"), (r"EXAMPLE\ann", "ann"), ("john", "john")]
)
async def test_a_person_has_one_name_and_nested_groups_by_member_of_or_by_members(
    slapd: Slapd, tmp_path: Path, typed: str, name: str
) -> None:
    caller = await log_in(tmp_path, configure(slapd), typed)
    groups = {f"cn=night,{BASE}", f"cn=operators,{BASE}"}
    groups |= {f"cn=far,ou=branch,{BASE}", ELSEWHERE} if name == "ann" else set()
    assert (caller.id, set(caller.claims["groups"])) == (name, groups)


@pytest.mark.parametrize(
    ("name", "password"),
    [("ann", ""), ("ann", " "), ("ann", "\0"), ("ann", "wrong"), ("", PASSWORD), ("nobody", PASSWORD), ("an*", PASSWORD),
     ("x)(cn=ann", PASSWORD), ("ann\0", PASSWORD), ("twin", PASSWORD), ("a" * 300, PASSWORD)],
)  # fmt: skip
async def test_an_empty_password_a_filter_as_name_and_a_name_of_two_entries_are_refused(
    slapd: Slapd, tmp_path: Path, name: str, password: str
) -> None:
    with pytest.raises(Unauthorized, match="the user or the password is wrong"):
        await log_in(tmp_path, configure(slapd), name, password)


async def test_many_groups_take_few_searches_and_member_of_hides_no_group(
    slapd: Slapd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    searches = []
    spec = load(write_config(tmp_path, configure(slapd), {}), load_plugins()).auth["corp"]
    auth = open_auth(spec, Account("of the account"))
    import ldap3

    search = ldap3.Connection.search
    monkeypatch.setattr(ldap3.Connection, "search", lambda *given, **more: searches.append(1) or search(*given, **more))
    groups = (await auth.authenticate(Credentials(headers=basic("mia")))).claims["groups"]
    assert (len(groups), f"cn=unique,{BASE}" in groups, len(searches) < 10) == (401, True, True)


@pytest.mark.parametrize("scheme", ["ldaps", "ldap"])
async def test_tls_and_starttls_check_the_authority_and_the_host(
    slapd: Slapd, tmp_path: Path, scheme: str, caplog: pytest.LogCaptureFixture
) -> None:
    url = f"{scheme}://127.0.0.1:{slapd.tls_port if scheme == 'ldaps' else slapd.port}"
    assert (await log_in(tmp_path, configure(slapd, url=url), "ann")).id == "ann"
    for wrong in (
        {"url": url, "ca": Authority(tmp_path / "other").cert},
        {"url": url.replace("127.0.0.1", "localhost")},
    ):
        caplog.clear()
        with pytest.raises(ProviderUnavailable):
            await log_in(tmp_path, configure(slapd, **wrong), "ann")
        assert "certificate verify failed" in caplog.text


@pytest.mark.slapd
async def test_no_password_is_sent_to_a_server_without_starttls(tmp_path: Path) -> None:
    with running_slapd(tmp_path, ENTRIES, has_tls=False) as plain, pytest.raises(ProviderUnavailable):
        await log_in(tmp_path, configure(plain, url=f"ldap://127.0.0.1:{plain.port}"), "ann")


@pytest.mark.parametrize(
    ("changes", "account", "said"),
    [({}, "outdated", "refuses the user and password for its searches"), ({}, "", "refuses the user"),
     ({"base": f"ou=branch,{BASE}"}, "of the account", "referral"), ({"more": ""}, "", "a search in")],
)  # fmt: skip
async def test_a_fault_of_the_settings_is_not_reported_as_a_wrong_password(
    slapd: Slapd, tmp_path: Path, caplog: pytest.LogCaptureFixture, changes: dict[str, str], account: str, said: str
) -> None:
    with pytest.raises(ProviderUnavailable):
        await log_in(tmp_path, configure(slapd, **changes), "ann", account=account)
    assert (said in caplog.text, PASSWORD in caplog.text) == (True, False)


@asynccontextmanager
async def open_domain_controller(server: Slapd) -> AsyncIterator[int]:
    """A port before slapd that takes a bind as `ann@example.org`, as Active Directory does."""
    typed, dn = b"\x04\x0fann@example.org\x80", f"cn=ann,{BASE}".encode()

    async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while chunk := await reader.read(65536):
            if typed in chunk:  # a short BindRequest has its two lengths at 1 and 6
                changed = bytearray(chunk.replace(typed, b"\x04%c%s\x80" % (len(dn), dn)))
                for place in (1, chunk.index(b"\x60", 4) + 1):
                    changed[place] += len(dn) - 15
                chunk = bytes(changed)
            writer.write(chunk)
        writer.close()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tasks.append(asyncio.current_task())
        from_server, to_server = await asyncio.open_connection("127.0.0.1", server.port)
        await asyncio.gather(pass_on(reader, to_server), pass_on(from_server, writer))

    tasks: list[Any] = []
    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=server.pair.server()) as listener:
        yield listener.sockets[0].getsockname()[1]
        await asyncio.gather(*tasks)


async def test_with_a_domain_people_bind_under_their_own_name_and_need_no_account(slapd: Slapd, tmp_path: Path) -> None:
    async with open_domain_controller(slapd) as port:
        text = configure(slapd, url=f"ldaps://127.0.0.1:{port}", more='domain = "example.org"')
        for typed in ("ann", "ann@example.org"):
            assert f"cn=operators,{BASE}" in (await log_in(tmp_path, text, typed)).claims["groups"]
        with pytest.raises(Unauthorized):
            await log_in(tmp_path, text, "ann", "wrong")


async def test_the_form_the_api_and_a_command_give_the_role_of_a_nested_group(
    slapd: Slapd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.admin.access.logins.REFUSAL_DELAY_S", 0.0)
    text = configure(slapd) + SECTIONS["ada"]
    async with open_page_bus(tmp_path, text, {"ldap.secret": "of the account"}) as bus:
        for name, password, status in (
            ("ann", "", 401),
            ("ann", "x", 401),
            ("nils", PASSWORD, 403),
            ("ada", PASSWORD, 401),
        ):
            assert (await bus.client.post("/login", data={"user": name, "key": password})).status == status, name
            assert (await bus.client.get("/status", headers=basic(name, password))).status == status, name
        assert (await bus.client.get("/log", headers=basic("john"))).status == 403
        page = await bus.client.post("/login", data={"user": "Ann", "key": PASSWORD})
        assert "ann@corp · operator" in await page.text()
        monkeypatch.setattr("esb.admin.access.logins.PROVIDER_LOGIN_S", 0)
        assert (
            await bus.client.post("/login", data={"user": "ann", "key": PASSWORD}, allow_redirects=False)
        ).status == 303
        assert (await bus.client.get("/status")).status == 401, "the session has ended"
        monkeypatch.undo()
        monkeypatch.setenv("ESB_USER", "john")
        monkeypatch.setenv("ESB_PASSWORD", PASSWORD)
        remote = text + f'[bus]\nadmin = "{bus.url.removeprefix("http://")}"'
        config = load(write_config(tmp_path / "other", remote, {}), load_plugins())
        assert (await call_http(config, read_status))["running"]


@pytest.mark.slow
async def test_a_directory_that_is_down_is_named_and_lets_nobody_in(tmp_path: Path) -> None:
    text = CONFIG.format(url=f"ldaps://127.0.0.1:{free_port()}", ca="x", base=BASE, more="").replace('ca = "x"', "")
    async with open_page_bus(tmp_path, text) as bus:
        response = await bus.client.post("/login", data={"user": "ann", "key": PASSWORD})
        assert (response.status, "The provider corp cannot be reached" in await response.text()) == (503, True)
        assert (await bus.client.get("/status")).status == 401


def test_the_spelling_of_a_distinguished_name_does_not_count_but_its_parts_do() -> None:
    assert comparable_dn(r"CN=Büro\, Nord , OU=A") == comparable_dn(r"cn=b\C3\9Cro\2C Nord,ou=a")
    assert comparable_dn(r"cn=a\,ou=b,dc=c") != comparable_dn("cn=a,ou=b,dc=c")
