"""The recipes of the manual, with a provider that behaves as the documents of Entra ID and AD FS describe."""

import re
from contextlib import asynccontextmanager

import aiohttp
import pytest
from support.identity_provider import IdentityProvider, private_key, sign
from support.page_bus import open_page_bus
from support.recipes import recipe
from support.small_configs import HEAD
from support.users import SECTIONS, bearer
from yarl import URL

from esb import Credentials
from esb.admin.access.logins import Login
from esb.admin.access.refusal_journal import MAX_RECORDS, PERIOD_S
from esb.admin.access.sign_in_journal import SignInJournal
from esb.admin.api.runner import create_runner
from esb.clock import VirtualClock
from esb.config.loader import load, load_with_warnings
from esb.errors import Busy, ConfigError
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

OID = "7c1e0d52-0000-4000-8000-000000000001"
ENTRA = {"sub": "AbC", "tid": "TENANT", "oid": OID, "preferred_username": "ann@example.org", "roles": ["operator"]}
ADFS = {"sub": "q1W+e=", "upn": "ann@example.org", "groups": "ESB Operators"}


@pytest.fixture
def provider(monkeypatch):
    monkeypatch.setattr("esb.admin.access.logins.REFUSAL_DELAY_S", 0.0)
    monkeypatch.setattr("esb.network.callers.jwt_verifier.FETCH_INTERVAL_S", 0.0)
    with IdentityProvider() as running:
        running.client_id, running.person = "CLIENT", ADFS
        monkeypatch.setenv("SSO_SECRET", running.client_secret)
        yield running


@asynccontextmanager
async def open_recipe(folder, provider, text, query=""):
    text = re.sub(r"(?m)^oidc .*", f'oidc = "{provider.issuer}{query}"', text)
    async with open_page_bus(folder, text + SECTIONS["ada"]) as bus:
        provider.now = bus.harness.bus.clock.now
        yield bus


async def sign_in(bus):
    """The status and the text with which a browser returns from the provider."""
    sent = await bus.client.get("/login?with=sso", allow_redirects=False)
    async with bus.client.session.get(sent.headers["Location"], allow_redirects=False) as back:
        response = await bus.client.get(URL(back.headers["Location"]).relative(), allow_redirects=False)
    bus.client.session.cookie_jar.clear()
    return response.status, await response.text()


async def read(bus, path):
    return await (await bus.client.get(path, headers=bearer("ada"))).json()


async def records(bus, what):
    return [(item["actor"], item["why"]) for item in (await read(bus, f"/actions?what={what}"))["actions"]]


async def outages(bus):
    return [item["reason"] for item in (await read(bus, "/status"))["problems"] if item["component"] == "auth.sso"]


def header(token):
    return {"authorization": f"Bearer {token}"}


@pytest.mark.parametrize("title", ["Entra ID", "AD FS", "Active Directory", "Keycloak"])
def test_each_recipe_loads_as_it_is_written_without_a_warning(tmp_path, provider, title):
    config, warnings = load_with_warnings(write_config(tmp_path, recipe(title), {}), load_plugins(), {}, tmp_path)
    assert ([group.role for group in config.groups.values()], list(warnings)) == (["operator"], [])


@pytest.mark.slow
async def test_entra_id_signs_in_by_object_id_and_has_access_tokens_of_another_issuer(tmp_path, provider):
    provider.person = ENTRA
    async with open_recipe(tmp_path, provider, recipe("Entra ID")) as bus:
        assert (await sign_in(bus))[0] == 303
        assert await records(bus, "sign in") == [(f"{OID}@sso", "known as ann@example.org")]
        for tenant, status in (("TENANT", 200), ("OTHER", 401)):
            token = provider.token(**ENTRA, aud="api://CLIENT", iss=f"https://sts.windows.net/{tenant}/", scp="a b")
            assert (await bus.client.get("/status", headers=header(token))).status == status
        credentials = Credentials(headers=header(provider.token(**ENTRA, aud="api://CLIENT", scp="a b")))
        caller = await bus.harness.bus.services.auths["sso"].authenticate(credentials)
        assert caller.scopes == ("a", "b", "operator")
        provider.person = {**ENTRA, "iss": "https://sts.windows.net/TENANT/"}
        assert (await sign_in(bus))[0] == 401, "an ID token has the one issuer"


@pytest.mark.slow
@pytest.mark.parametrize("end", ["?appid=CLIENT", "/.well-known/openid-configuration?appid=CLIENT"])
async def test_the_query_of_an_issuer_goes_to_its_document(tmp_path, provider, end):
    answer, queries = provider.answer, {}
    provider.answer = lambda path, fields, login: queries.update({path: fields}) or answer(path, fields, login)
    provider.person = ENTRA
    async with open_recipe(tmp_path, provider, recipe("Entra ID"), end) as bus:
        assert (await sign_in(bus))[0] == 303
    assert queries["/.well-known/openid-configuration"] == {"appid": "CLIENT"}


async def test_ad_fs_names_the_issuer_of_its_access_tokens(tmp_path, provider):
    provider.discovery["access_token_issuer"] = trust = "http://adfs.example.org/adfs/services/trust"
    async with open_recipe(tmp_path, provider, recipe("AD FS")) as bus:
        assert (await sign_in(bus))[0] == 303
        for issuer, status in ((trust, 200), (trust, 200), (trust[:-1], 401)):
            token = provider.token(**ADFS, aud="https://esb.example.org", iss=issuer)
            assert (await bus.client.get("/status", headers=header(token))).status == status
        assert await records(bus, "sign in") == [("ann@example.org@sso", "")] * 2, "at the page, and at the API"


@pytest.mark.slow
@pytest.mark.parametrize(("person", "name"), [(ENTRA, OID), (ADFS, "ann@example.org")])
async def test_without_caller_claim_the_provider_decides_the_name(tmp_path, provider, person, name):
    provider.person = {**ADFS, "upn": None, **person}
    text = re.sub("caller_claim.*", "", recipe("AD FS"))
    async with open_recipe(tmp_path, provider, text) as bus:
        await sign_in(bus)
        assert (await records(bus, "sign in"))[0][0] == f"{name}@sso"


@pytest.mark.slow
async def test_an_expired_secret_is_a_problem_with_its_cause_and_an_old_code_is_none(tmp_path, provider, caplog):
    async with open_recipe(tmp_path, provider, recipe("AD FS")) as bus:
        provider.answers["/token"] = 400, {"error": "invalid_grant"}
        status, text = await sign_in(bus)
        assert (status, "invalid_grant" in text, await outages(bus)) == (401, True, [])
        for number in range(2):
            said = f"The secret {provider.client_secret} has expired.\r\nTrace ID: {number}"
            provider.answers["/token"] = 401, {"error": "invalid_client", "error_description": said}
            assert (await sign_in(bus))[0] == 503
        (reason,) = await outages(bus)
        assert reason.endswith("401 (invalid_client: The secret *** has expired.)")
        assert (caplog.messages.count(reason), provider.client_secret in caplog.text) == (1, False)
        provider.answers.clear()
        assert ((await sign_in(bus))[0], await outages(bus)) == (303, [])


@pytest.mark.slow
async def test_a_person_without_groups_is_refused_by_name_and_is_no_outage(tmp_path, provider):
    provider.person = {**ADFS, "groups": None}
    async with open_recipe(tmp_path, provider, recipe("AD FS")) as bus:
        provider.answers["/userinfo"] = 401, b""
        status, text = await sign_in(bus)
        assert (status, "has named no groups (C831)" in text, await outages(bus)) == (403, True, [])
        token = provider.token(**provider.person, aud="https://esb.example.org")
        assert (await bus.client.get("/status", headers=header(token))).status == 403
        refused = await records(bus, "refused login")
        assert [(actor, "no groups" in why) for actor, why in refused] == [("ann@example.org@sso", True)] * 2
        provider.answers["/userinfo"] = 500, b""
        assert ((await sign_in(bus))[0], len(await outages(bus))) == (503, 1)


@pytest.mark.slow
async def test_a_signed_userinfo_counts_only_with_the_providers_key_and_for_this_client(tmp_path, provider):
    provider.person = {**ADFS, "groups": None}
    async with open_recipe(tmp_path, provider, recipe("AD FS")) as bus:
        for claims, key, status in (
            ({}, provider.key, 303), ({"aud": "CLIENT", "iss": provider.issuer}, provider.key, 303),
            ({"sub": "other"}, provider.key, 401), ({"aud": "other"}, provider.key, 503),
            ({}, private_key("RS256", 2), 503),
        ):  # fmt: skip
            provider.answers["/userinfo"] = 200, sign({**ADFS, **claims}, key, alg="RS256").encode()
            assert (await sign_in(bus))[0] == status, claims


async def test_the_server_takes_long_tokens_and_cookies_and_logs_no_longer_one(caplog):
    runner = create_runner(aiohttp.web.Application())
    await runner.setup()
    await aiohttp.web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        async with aiohttp.ClientSession(f"http://127.0.0.1:{runner.addresses[0][1]}") as session:
            for headers, status in ((header("t" * 16_384), 404), ({"Cookie": "a=" + "b" * 40_000}, 404),
                                    (header("t" * 70_000), 400)):  # fmt: skip
                assert (await session.get("/", headers=headers)).status == status
    finally:
        await runner.cleanup()
    assert (caplog.messages, "ttt" in caplog.text) == (["a request was not readable: LineTooLong"], False)


async def test_sign_ins_cannot_flood_the_journal_and_do_not_need_it(caplog):
    written, clock = [], VirtualClock(0.0)

    async def write(action, place):
        if action.actor == "full":
            raise Busy("the disk is full")
        written.append(action.actor)

    journal = SignInJournal(write, clock)
    for number in range(100):
        await journal.record(Login("ann", ""), "API", "10.0.0.1")
        await journal.record(Login("bob", ""), "API", f"10.0.0.{number}")
    clock.advance(PERIOD_S)
    for name in ("ann", "full"):
        await journal.record(Login(name, ""), "API", "10.0.0.1")
    assert (written.count("ann"), written.count("bob"), "the disk is full" in caplog.text) == (2, MAX_RECORDS, True)


@pytest.mark.parametrize(
    "keys",
    ["ldap = []", 'ldap = ["ldaps://a", "b"]', "ldap = 1", 'ldap = "ldaps://a"\nscopes = { ann = ["a"] }',
     'ldap = "ldaps://a"\ndistribution_groups = "no"'],
)  # fmt: skip
def test_a_wrong_key_of_a_directory_is_an_error(tmp_path, keys):
    with pytest.raises(ConfigError) as raised:
        load(write_config(tmp_path, f'{HEAD}[auth.corp]\nbase = "dc=a"\n{keys}', {}), load_plugins())
    assert [item.code in ("E112", "E610") for item in raised.value.problems] == [True]
