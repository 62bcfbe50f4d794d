"""Logins and searches at a real domain controller, which is Samba. All tests share one domain."""

import json
import re
import socket
from base64 import b64encode
from contextlib import suppress
from uuid import UUID

import pytest
from support.page_bus import open_page_bus
from support.ports import free_port
from support.recipes import recipe
from support.servers.samba_domain import BASE, DOMAIN, running_domain_controller
from support.small_configs import HEAD

from esb import Credentials, Unauthorized
from esb.auth.auths import open_auth
from esb.config.loader import load
from esb.errors import ProviderUnavailable
from esb.network.callers.provider import reason_of
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness, write_config

pytestmark = pytest.mark.timeout(900)

PASSWORD = "Grüße-½-Abc1"
PEOPLE, GROUPS = f"OU=People,{BASE}", f"OU=Groups,{BASE}"
NIGHT = r"Night\, Büro (IT)"
MANY = [f"g{number:03}" for number in range(400)]


def add(dn, *attributes):
    lines = [(key, value if isinstance(value, bytes) else value.encode()) for key, value in attributes]
    values = "".join(f"{key}:: {b64encode(value).decode()}\n" for key, value in lines)
    return f"dn:: {b64encode(dn.encode()).decode()}\nchangetype: add\n{values}\n"


def person(name, **more):
    usual = {"objectClass": "user", "sAMAccountName": name, "userPrincipalName": f"{name}.work@{DOMAIN}"}
    password = f'"{PASSWORD}"'.encode("utf-16-le")
    return add(f"CN={name},{PEOPLE}", *{**usual, "unicodePwd": password, "userAccountControl": "512", **more}.items())


def group(name, people=(), groups=(), kind="-2147483646"):
    members = [*(f"CN={one},{PEOPLE}" for one in people), *(f"CN={one},{GROUPS}" for one in groups)]
    listed = [("member", member) for member in members]
    return add(f"CN={name},{GROUPS}", ("objectClass", "group"), ("groupType", kind), *listed)


CHANGES = "".join([
    f"dn: {BASE}\nchangetype: modify\nreplace: lockoutThreshold\nlockoutThreshold: 3\n\n",
    *(add(name, ("objectClass", "organizationalUnit")) for name in (PEOPLE, GROUPS)),
    *map(person, ["ann", "max", "dora", "nils", "lock", "once"]),
    person("off", userAccountControl="514"), person("gone", accountExpires="130000000000000000"),
    person("new", pwdLastSet="0"),
    group(NIGHT, ["ann"]), group("News", ["dora", "ann"], kind="2"), group("ESB Senders", ["ann"]),
    *(group(name, ["max"]) for name in MANY),
    group("ESB Operators", groups=[NIGHT, "News", MANY[-1]]), group("All", groups=MANY),
])  # fmt: skip


@pytest.fixture(scope="module")
def domain_controller():
    with running_domain_controller(CHANGES) as server:
        yield server


def open_directory(server, folder, **changes):
    """The groups are outside `base`."""
    keys = {"ldap": f"ldaps://{server.host}", "base": PEOPLE, "domain": DOMAIN, "ca": str(server.ca), **changes}
    text = "esb = 2\n[auth.corp]\n" + "".join(f"{k} = {json.dumps(v)}\n" for k, v in keys.items())
    return open_auth(load(write_config(folder, text, {}), load_plugins()).auth["corp"], Vault())


class Vault:
    def secret(self, reference):
        return PASSWORD


def basic(name, password=PASSWORD):
    return {"authorization": f"Basic {b64encode(f'{name}:{password}'.encode()).decode()}"}


async def groups_of(auth, name):
    caller = await auth.authenticate(Credentials(headers=basic(name)))
    return {name.removeprefix("CN=").removesuffix(f",{GROUPS}") for name in caller.claims["groups"]}


@pytest.mark.parametrize("address", ["ldaps://{}", "ldap://{}", "ldaps://{}:3269"])
async def test_each_spelling_of_a_name_is_one_person_with_nested_groups(domain_controller, tmp_path, address):
    auth = open_directory(domain_controller, tmp_path, ldap=address.format(domain_controller.host))
    for typed in ("ANN", r"CORP\ann", f"ann.work@{DOMAIN}"):
        assert (await auth.authenticate(Credentials(headers=basic(typed)))).id == "ann"
    assert await groups_of(auth, "ann") == {NIGHT, "ESB Operators", "ESB Senders"}
    assert await groups_of(auth, "nils") == set()


async def test_400_groups_and_their_parents_take_a_few_searches(domain_controller, tmp_path, monkeypatch):
    auth, searches = open_directory(domain_controller, tmp_path), []
    import ldap3

    search = ldap3.Connection.search
    monkeypatch.setattr(ldap3.Connection, "search", lambda *given, **more: searches.append(1) or search(*given, **more))
    assert await groups_of(auth, "max") == {*MANY, "ESB Operators", "All"}
    assert len(searches) == 4, "the person, 200 groups twice, and their parents"


@pytest.mark.parametrize(("keys", "wanted"), [({}, set()), ({"distribution_groups": True}, {"News", "ESB Operators"})])
async def test_a_distribution_group_gives_a_right_only_on_request(domain_controller, tmp_path, keys, wanted):
    assert await groups_of(open_directory(domain_controller, tmp_path, **keys), "dora") == wanted


@pytest.mark.parametrize(
    ("name", "state"),
    [("off", "is disabled"), ("gone", "has expired"), ("new", "must get a new password"), ("lock", "is locked")],
)
async def test_the_log_has_the_state_of_an_account_and_the_sender_does_not(
    domain_controller, tmp_path, name, state, caplog, monkeypatch
):
    monkeypatch.setattr("esb.admin.access.logins.REFUSAL_DELAY_S", 0.0)
    auth = open_directory(domain_controller, tmp_path)
    for _ in range(3 * (name == "lock")):
        with suppress(Unauthorized):
            await auth.authenticate(Credentials(headers=basic(name, "wrong")))
    with pytest.raises(Unauthorized, match=r"^the user or the password is wrong$") as raised:
        await groups_of(auth, name)
    assert state in reason_of(raised.value)
    async with open_page_bus(tmp_path, manual_recipe(domain_controller)) as bus:
        response = await bus.client.post("/login", data={"user": name, "key": PASSWORD})
        assert (response.status, state in await response.text(), state in caplog.text) == (401, False, True)


async def test_the_next_server_is_asked_when_one_fails_but_not_for_a_wrong_password(
    domain_controller, tmp_path, caplog
):
    down, up = f"ldaps://127.0.0.1:{free_port()}", f"ldaps://{domain_controller.host}"
    auth = open_directory(domain_controller, tmp_path, ldap=[down, up, f"{up}:636", f"{up}:3269"])
    with pytest.raises(Unauthorized):
        await auth.authenticate(Credentials(headers=basic("once", "wrong")))
    assert await groups_of(auth, "once") == set(), "three wrong passwords would have locked the account"
    assert caplog.text.count(f"{down} of [auth.corp] fails") == 1
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        other = f"127.0.0.1:{closed.getsockname()[1]}"
        with pytest.raises(ProviderUnavailable):
            await groups_of(open_directory(domain_controller, tmp_path, ldap=[down, f"ldaps://{other}"]), "ann")
    assert other in caplog.messages[-1] and down.removeprefix("ldaps://") in caplog.messages[-1]


def manual_recipe(server):
    text = re.sub(r"dc[12]\.example\.org", server.host, recipe("Active Directory"))
    return text.replace("DC=example,DC=org", BASE).replace('"example.org"', f'"{DOMAIN}"\nca = "{server.ca}"')


async def test_the_recipe_of_the_manual_gives_a_role_and_a_scope_by_group(domain_controller, tmp_path):
    async with open_page_bus(tmp_path, manual_recipe(domain_controller)) as bus:
        auth = bus.harness.bus.services.auths["corp"]
        for name, status, scopes in (("ann", 200, ("orders.write",)), ("max", 200, ()), ("dora", 403, ())):
            assert (await bus.client.get("/status", headers=basic(name))).status == status
            assert (await auth.authenticate(Credentials(headers=basic(name)))).scopes == scopes


async def test_the_target_reads_guid_and_sid_and_joins_ranges_of_members(domain_controller, monkeypatch):
    config = f"""{HEAD}
[secrets]
ldap = "file:ldap.secret"
[target.out]
memory = "out"
[target.groups]
ldap = "ldaps://{domain_controller.host}"
tls = {{ ca = "{domain_controller.ca}" }}
base = "{BASE}"
user = "ann@{DOMAIN}"
password = "secret:ldap"
filter = "(|(cn={{body}})(objectGUID={{body}}))"
attributes = ["objectGUID", "objectSid"]
lists = ["member"]
rows = "one"
[route.orders]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {{ enrich = "groups", with = "{{body.name}}", into = "body.found" }}, {{ write = "json" }}]
to = ["out"]
"""
    async with open_harness(config, files={"ldap.secret": PASSWORD}, real=["groups"]) as bus:

        async def find(name):
            await bus.send("orders", json.dumps({"name": name}))
            await bus.settled()
            found = json.loads(bus.targets["out"].bodies[-1])
            assert found["name"] == name
            return found["found"]

        whole = await find("All")
        assert (UUID(whole["objectGUID"]).version, len(whole["member"])) == (4, len(MANY))
        assert re.fullmatch(r"S-1-5-21(-[0-9]+){4}", whole["objectSid"])
        import ldap3

        search, ranges = ldap3.Connection.search, []

        def search_in_ranges(connection, base, query, scope, aliases, names, **more):
            """Samba sends a range only when it is asked for one; Windows does so behind 1,500 values."""
            first = [int(found[1] or 0) for name in names if (found := re.match(r"member(?:;range=(\d+))?", name))]
            ranges.extend(f"member;range={at}-{at + 149}" for at in first)
            names = [ranges[-1] if name.startswith("member") else name for name in names]
            return search(connection, base, query, scope, aliases, names, **more)

        monkeypatch.setattr(ldap3.Connection, "search", search_in_ranges)
        joined = await find(whole["objectGUID"])
        assert (joined["dn"], sorted(joined["member"]), len(ranges)) == (whole["dn"], sorted(whole["member"]), 3)
