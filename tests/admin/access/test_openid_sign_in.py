"""People sign in at a provider of OpenID Connect, and their groups give them rights."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any, cast

import aiohttp
import pytest
from support.bus_process import ESB, BusProcess
from support.identity_provider import IdentityProvider, private_key, sign
from support.page_bus import PageBus, open_page_bus
from support.ports import free_port
from support.users import SECTIONS, bearer
from support.waiting import until
from yarl import URL

from esb.admin.monitoring.status import read_status
from esb.admin.operation.pauses import pause
from esb.admin.request_types import PauseRequest
from esb.cli.client import call_http
from esb.cli.connection import ApiError
from esb.config.loader import load
from esb.config.person_names import is_among
from esb.errors import ConfigError
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

CONFIG = """
esb = 2
[bus]
reload = "watch"
[defaults]
owner = "IT"
[secrets]
sso = "file:sso.secret"
[auth.sso]
oidc = "{issuer}"
id = "esb"
secret = "secret:sso"
audience = "esb-admin"
[group.operators]
auth = "sso"
role = "operator"
[group.shop]
auth = "sso"
name = "/teams/Shop"
rights = {{ shop = ["pause"] }}
[target.erp]
memory = "erp"
[route.shop]
from = {{ memory = "shop" }}
to = ["erp"]
[route.payroll]
from = {{ memory = "payroll" }}
to = ["erp"]
"""
ANN = {"sub": "u-1", "preferred_username": "ann", "groups": ["operators", "other"]}
PAUSE = {"scope": "route", "name": "payroll", "reason": "test"}


@pytest.fixture
def provider() -> Iterator[IdentityProvider]:
    with IdentityProvider() as running:
        running.audience, running.person = "esb-admin", dict(ANN)
        yield running


@pytest.fixture
async def bus(tmp_path: Path, provider: IdentityProvider, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[PageBus]:
    monkeypatch.setattr("esb.admin.access.logins.REFUSAL_DELAY_S", 0.0)
    monkeypatch.setattr("esb.network.callers.jwt_verifier.FETCH_INTERVAL_S", 0.0)
    text = CONFIG.format(issuer=provider.issuer) + SECTIONS["ada"]
    async with open_page_bus(tmp_path, text, {"sso.secret": provider.client_secret}) as opened:
        provider.now = opened.harness.bus.clock.now
        yield opened


async def leave(bus: PageBus) -> URL:
    """Begins a sign-in, and gives the address to which the provider sends the browser back."""
    sent = await bus.client.get("/login", params={"with": "sso", "next": "/health"}, allow_redirects=False)
    assert sent.status == 303, await sent.text()
    async with bus.client.session.get(sent.headers["Location"], allow_redirects=False) as back:
        return URL(back.headers["Location"])


async def come_back(bus: PageBus, address: URL) -> tuple[int, str]:
    """The status of the return, which is 303 exactly when there is a session afterwards."""
    response = await bus.client.get(address.relative(), allow_redirects=False)
    assert ((await bus.client.get("/health")).status == 200) == (response.status == 303)
    return response.status, await response.text()


async def status_with(bus: PageBus, token: str, path: str = "/status") -> int:
    return int((await bus.client.get(path, headers={"Authorization": f"Bearer {token}"})).status)


@pytest.mark.slow
async def test_a_browser_follows_the_link_of_the_form_and_acts_under_its_name_with_the_role_of_its_group(
    bus: PageBus,
) -> None:
    form = await (await bus.client.get("/ui/routes", headers={"Accept": "text/html"})).text()
    link = form.partition('">Sign in with sso')[0].rpartition('href="')[2].replace("&amp;", "&")
    page = await bus.client.get(link)
    text = await page.text()
    assert (page.url.path, "ann@sso · operator" in text) == ("/ui/routes", True)
    token = {"X-CSRF-Token": text.partition('name="csrf" value="')[2].partition('"')[0]}
    assert (await bus.client.post("/pause", json=PAUSE, headers=token)).status == 200
    assert (await bus.client.post("/drain", json={}, headers=token)).status == 403
    assert (await (await bus.client.get("/actions?what=pause")).json())["actions"][0]["actor"] == "ann@sso"


@pytest.mark.slow
async def test_a_return_counts_once_and_only_in_the_browser_that_left(bus: PageBus) -> None:
    first, second = await leave(bus), await leave(bus)
    assert (await come_back(bus, first.update_query(state="made up")))[0] == 401
    async with aiohttp.ClientSession() as other, other.get(second, allow_redirects=False) as response:
        assert response.status == 401
    assert (await come_back(bus, first))[0] == 303, "a second tab does not end the attempt of the first"
    assert (await bus.client.get(first.relative(), allow_redirects=False)).status == 401


async def test_a_code_works_only_with_the_verifier_of_its_own_attempt(bus: PageBus) -> None:
    first, second = await leave(bus), await leave(bus)
    assert (await come_back(bus, first.update_query(code=second.query["code"])))[0] == 401


async def test_a_code_of_another_issuer_is_not_sent_on(bus: PageBus, provider: IdentityProvider) -> None:
    assert (await come_back(bus, (await leave(bus)).update_query(iss="https://other.example.org")))[0] == 401
    assert not provider.requests["/token"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("claims", "status", "said"),
    [
        ({"groups": "operators"}, 303, ""),
        ({"aud": ["esb", "other"], "azp": "esb"}, 303, ""),
        ({"groups": ["Operators", 5, ["operators"]]}, 403, "in no group"),
        ({"groups": None}, 403, "in no group"),
        ({"groups": None, "_claim_names": {"groups": "src1"}}, 401, "more groups than"),
        ({"nonce": "other"}, 401, "does not belong to this sign-in"),
        ({"nonce": None}, 401, "does not belong to this sign-in"),
        ({"aud": "other"}, 401, "another audience"),
        ({"aud": ["esb", "other"]}, 401, "another client"),
        ({"azp": "other"}, 401, "another client"),
        ({"iss": "https://other.example.org"}, 401, "another issuer"),
        ({"exp": 1}, 401, "expired"),
        (None, 401, "access_denied"),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_only_a_valid_id_token_with_a_known_group_signs_in(
    bus: PageBus, provider: IdentityProvider, claims: dict[str, Any] | None, status: int, said: str
) -> None:
    provider.person = None if claims is None else {**ANN, **claims}
    got, text = await come_back(bus, await leave(bus))
    assert (got, said in text) == (status, True), text


@pytest.mark.slow
@pytest.mark.parametrize(("subject", "status"), [("u-1", 303), ("u-2", 401)])
async def test_groups_that_the_token_lacks_come_from_the_userinfo_of_the_same_person(
    bus: PageBus, provider: IdentityProvider, subject: str, status: int
) -> None:
    provider.person = {"sub": "u-1"}
    provider.answers["/userinfo"] = 200, {"sub": subject, "groups": ["operators"]}
    provider.discovery["token_endpoint_auth_methods_supported"] = ["client_secret_post"]
    assert (await come_back(bus, await leave(bus)))[0] == status


@pytest.mark.slow
@pytest.mark.parametrize(
    "fields", [{"issuer": "https://other.example.org"}, {"jwks_uri": "file:keys"}, {"jwks_uri": 1}]
)
async def test_a_wrong_document_of_the_provider_signs_nobody_in(
    bus: PageBus, provider: IdentityProvider, fields: dict[str, Any]
) -> None:
    provider.discovery |= fields
    assert "cannot be reached or used" in await bus.text("/login?with=sso", 503)


@pytest.mark.slow
async def test_a_provider_that_is_down_is_named_and_users_still_sign_in(
    bus: PageBus, provider: IdentityProvider
) -> None:
    address, provider.is_down = await leave(bus), True
    status, text = await come_back(bus, address)
    assert (status, "The provider sso cannot be reached" in text) == (503, True)
    await bus.harness.advance(10)
    await bus.text("/login?with=sso", 503)
    response = await bus.client.get("/status", headers={"Authorization": f"Bearer {provider.token(**ANN)}"})
    assert (response.status, (await response.json())["code"]) == (503, "C830")
    assert "[auth.sso] cannot be used" in await (await bus.client.get("/status", headers=bearer("ada"))).text()
    assert await status_with(bus, "wrong") == 401
    provider.is_down = False
    assert (await come_back(bus, await leave(bus)))[0] == 303


@pytest.mark.slow
async def test_the_api_takes_only_valid_access_tokens(bus: PageBus, provider: IdentityProvider) -> None:
    assert await status_with(bus, provider.token(**ANN)) == 200
    assert await status_with(bus, provider.token(**ANN), "/log") == 403
    assert await status_with(bus, provider.token(sub="u-2")) == 403
    wrong = [{"exp": 1}, {"exp": None}, {"aud": "esb"}, {"iss": "other"}, {"nonce": "n"}, {"typ": "ID"}]
    other_algorithm = sign(provider.claims(**ANN), private_key("ES256", 1), alg="ES256")
    for token in (*(provider.token(**ANN, **claims) for claims in wrong), other_algorithm):
        assert await status_with(bus, token) == 401
    old = provider.token(**ANN)
    provider.rotate(keeps_old=False)
    assert [await status_with(bus, token) for token in (provider.token(**ANN), old)] == [200, 401]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "status"),
    [('role = "operator"', 'role = "admin"', 200), ("[group.operators]", "[group.others]", 401),
     ('"esb-admin"', '"esb-api"', 401)],
)  # fmt: skip
async def test_a_session_follows_the_configuration(
    bus: PageBus, tmp_path: Path, old: str, new: str, status: int
) -> None:
    await come_back(bus, await leave(bus))
    assert (await bus.client.get("/config/text")).status == 403
    (tmp_path / "routes.toml").write_text((tmp_path / "routes.toml").read_text().replace(old, new))
    async with (
        aiohttp.ClientSession() as other,
        other.post(f"{bus.url}/reload", json={}, headers=bearer("ada")) as done,
    ):
        assert done.status == 200
    assert (await bus.client.get("/config/text")).status == status


@pytest.mark.slow
@pytest.mark.parametrize(
    ("section", "said"),
    [
        ('[group.a]\nauth = "soo"', "E831"),
        ('[group.a]\nauth = "out"\n[auth.out]\nbearer = "secret:sso"', "knows no groups"),
        ('[group.a]\nauth = "ad"\nname = "Admins"\n[auth.ad]\nldap = "ldaps://dc"\nbase = "dc=a"', "distinguished"),
        ('[auth.ad]\nldap = "dc.example.org"\nbase = "dc=a"', "not the address of a directory"),
        ('[auth.ad]\nldap = "ldap://dc"\nbase = "dc=a"\nuser = "esb"', "both user and password"),
        ('[auth.ad]\nldap = "ldap://dc"\nbase = "dc=a"\nfilter = "(uid=ann)"', "by the typed name"),
        ('[auth.b]\noidc = "https://login.example.org"\nid = "esb"\nsecret = "sesame"', "E172"),
        ('[group.a]\nauth = "sso"\nrights = { shpo = ["see"] }', "E830"),
        ('[group.a]\nauth = "sso"\nright = { shop = ["see"] }', "right"),
    ],
)
def test_a_login_that_cannot_work_is_an_error(tmp_path: Path, section: str, said: str) -> None:
    with pytest.raises(ConfigError) as raised:
        load(write_config(tmp_path, CONFIG.format(issuer="https://login.example.org") + section, {}), load_plugins())
    assert [said in f"{item.code} {item.message}" for item in raised.value.problems] == [True]


@pytest.mark.slow
async def test_a_person_of_a_provider_edits_the_table_that_names_it(tmp_path: Path, provider: IdentityProvider) -> None:
    text = CONFIG.format(issuer=provider.issuer) + '[lookup.lands]\ncsv = "lands.csv"\nkey = "code"\n'
    files = {"lookups/lands.csv": "code,name\nDE,Germany\n"}
    async with open_page_bus(tmp_path, text + 'editors = ["ann@sso"]', files) as bus:
        provider.now = bus.harness.bus.clock.now
        for name in ("ann", "bob"):
            headers = {"Authorization": f"Bearer {provider.token(**{**ANN, 'preferred_username': name})}"}
            (table,) = (await (await bus.client.get("/tables", headers=headers)).json())["tables"]
            assert table["may_edit"] == (name == "ann")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("claim", "listed", "name", "may_edit"),
    [
        ("upn", "Änn", "äNN", True),
        ("sub", "Änn", "äNN", False),
        ("sub", "Änn", "Änn", True),
        ("upn", "kim", "\u212aim", False),
    ],
)
async def test_the_capitals_of_a_typed_name_do_not_count(
    tmp_path: Path, provider: IdentityProvider, claim: str, listed: str, name: str, may_edit: bool
) -> None:
    text = CONFIG.format(issuer=provider.issuer)
    text = text.replace('id = "esb"', f'id = "esb"\ncaller_claim = "{claim}"')
    text += f'[lookup.lands]\ncsv = "lands.csv"\nkey = "code"\neditors = ["{listed}@sso"]'
    async with open_page_bus(tmp_path, text, {"lookups/lands.csv": "code,name\nDE,Germany\n"}) as bus:
        provider.now = bus.harness.bus.clock.now
        headers = {"Authorization": f"Bearer {provider.token(**{**ANN, claim: name})}"}
        (table,) = (await (await bus.client.get("/tables", headers=headers)).json())["tables"]
        assert table["may_edit"] == may_edit


def test_another_spelling_of_an_author_is_no_second_person() -> None:
    assert (is_among("Ann@sso", ["bob", "aNN@sso"]), is_among("ann@sso", ["ann@corp", "ann"])) == (True, False)


@pytest.mark.slow
async def test_with_workers_a_browser_and_a_command_have_the_rights_of_their_group_by_route(
    tmp_path: Path, provider: IdentityProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    port, provider.person = free_port(), {**ANN, "groups": ["/teams/Shop"]}
    text = CONFIG.format(issuer=provider.issuer).replace("[bus]", f'[bus]\nadmin = "127.0.0.1:{port}"')
    file = write_config(tmp_path, text, {"sso.secret": provider.client_secret})
    running, url = BusProcess(tmp_path, [*ESB, "run", "-f", str(file), "--workers", "2"]), f"http://127.0.0.1:{port}"
    running.start()
    try:
        await running.ready(port)

        async def has_all_workers() -> bool:
            return "absent" not in (await running.ask("/health"))[1]

        await until(has_all_workers, seconds=180)
        async with aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True)) as browser:
            page = await (await browser.get(f"{url}/login?with=sso")).text()
        assert ("ann@sso" in page, "/ui/routes/shop" in page, "payroll" in page) == (True, True, False)

        elsewhere = load(write_config(tmp_path / "other", text, {}), load_plugins())
        monkeypatch.setenv("ESB_USER_KEY", provider.token(**provider.person))
        assert (await call_http(elsewhere, pause, cast(PauseRequest, {**PAUSE, "name": "shop"})))[
            "paused"
        ] == "route shop"
        with pytest.raises(ApiError, match='the right "pause"'):
            await call_http(elsewhere, pause, PAUSE)
        routes = (await call_http(elsewhere, read_status))["routes"]
        assert [(item["name"], item["paused"]) for item in routes] == [("shop", "test")]
    finally:
        assert await asyncio.to_thread(running.stop) == 0
