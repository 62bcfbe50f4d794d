"""The target `ldap` gives whole results of Debian's slapd, or none."""

import json
from contextlib import nullcontext
from types import SimpleNamespace
from uuid import UUID

import pytest
from esb_plugins.adapters.ldap.entries import entry_tree
from esb_plugins.adapters.ldap.options import LdapOptions
from esb_plugins.adapters.ldap.search import DirectorySearch
from support.message_outcomes import fate
from support.servers.slapd import BASE, entry, running_slapd
from support.small_configs import HEAD

from esb import FilterTemplate, Unavailable
from esb.testing.harness import open_harness

GUID = UUID("3b2118e2-f39c-40ec-af57-61900a9660df")
PERSON = ["inetOrgPerson", "extensibleObject"]
ENTRIES = "".join([
    entry("cn=esb", objectClass=PERSON, cn="esb", sn="esb", userPassword="Grüße ½"),
    entry("cn=ann", objectClass=PERSON, cn="ann", sn="Müller (IT)", mail="ann@example.org", jpegPhoto=b"\xff\xd8",
          objectGUID=GUID.bytes_le, **{"sn;lang-en": "Miller"}),
    entry("cn=bob", objectClass=PERSON, cn="bob", sn="Doe", mail=["b@example.org", "bob@example.org"], audio=b"\xff"),
    entry("ou=branch", objectClass=["referral", "extensibleObject"], ou="branch", ref="ldap://127.0.0.1:1/ou=branch"),
    *(entry(f"cn=u{n:04}", objectClass=PERSON, cn=f"u{n:04}", sn="Many" if n < 1050 else "More") for n in range(1200)),
])  # fmt: skip
CONFIG = f"""{HEAD}[secrets]
ldap = "file:ldap.secret"
[target.people]
OPTIONS
[target.out]
memory = "out"
[route.orders]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {{ enrich = "people", with = "{{body.name}}", into = "body.found" }}, {{ write = "json" }}]
to = ["out"]
"""


@pytest.fixture(scope="module")
def slapd(tmp_path_factory):
    with running_slapd(tmp_path_factory.mktemp("slapd"), ENTRIES) as server:
        yield server


async def search(server, name, password="Grüße ½", **changes):
    """The result that the message gets; else its state with the reason."""
    options = {
        "ldap": f"ldap://127.0.0.1:{server.port}", "base": BASE, "user": f"cn=esb,{BASE}", "password": "secret:ldap",
        "filter": "(cn={body})", **changes,
    }  # fmt: skip
    lines = [f"{key} = {json.dumps(value)}" for key, value in options.items()] + [f'tls = {{ ca = "{server.ca}" }}']
    config = CONFIG.replace("OPTIONS", "\n".join(lines))
    async with open_harness(config, files={"ldap.secret": password}, real=["people"]) as bus:
        uid = (await bus.send("orders", json.dumps({"name": name}))).id
        await bus.settled()
        bodies = bus.targets["out"].bodies
        return json.loads(bodies[0])["found"] if bodies else " ".join(await fate(bus, uid))


async def test_an_entry_has_each_field_in_one_shape(slapd):
    found = await search(
        slapd, "ANN", attributes=["SN", "title", "jpegPhoto", "objectGUID"], lists=["mail", "l"], rows="one"
    )
    assert found == {
        "dn": f"cn=ann,{BASE}", "SN": "Müller (IT)", "title": None, "jpegPhoto": "/9g=", "objectGUID": str(GUID),
        "mail": ["ann@example.org"], "l": [],
    }  # fmt: skip


@pytest.mark.parametrize(
    ("query", "name", "found"),
    [
        ("(sn={body})", "Müller (IT)", ["ann"]), ("(cn={body})", "*", []), ("(cn={body})", "x)(cn=ann", []),
        ("(cn={body}*)", "an", ["ann"]), ("(objectGUID={body})", str(GUID).upper(), ["ann"]), ("(cn={body})", "\\", []),
    ],
)  # fmt: skip
async def test_a_value_in_the_filter_stays_text(slapd, query, name, found):
    assert [item["cn"] for item in await search(slapd, name, filter=query, attributes=["cn"])] == found


async def test_all_pages_are_read(slapd):
    found = await search(slapd, "Many", filter="(sn={body})", attributes=["cn"], rows=2000)
    assert [item["cn"] for item in found] == [f"u{n:04}" for n in range(1050)]


@pytest.mark.parametrize(
    ("name", "changes", "reason"),
    [
        ("u", {"filter": "(cn={body}*)", "rows": 2000}, "only a part"),
        ("u000", {"filter": "(cn={body}*)", "rows": "one"}, "more than one entry"),
        ("nobody", {"rows": "one"}, "no result (no row was found)"),
        ("bob", {"attributes": ["mail"]}, "Name it in lists"),
        ("bob", {"attributes": ["audio"]}, "Name the attribute in the option binary"),
        ("bob", {"attributes": ["surname"]}, "calls an attribute sn"),
        (" ", {"filter": "(cn={body}*)"}, "empty"),
        ("bob", {"filter": "((cn={body})"}, "not valid"),
    ],
)
async def test_a_part_of_a_result_is_not_passed_on(slapd, name, changes, reason):
    found = await search(slapd, name, **changes)
    assert found.startswith("quarantined") and reason in found


@pytest.mark.parametrize("changes", [{"base": f"ou=none,{BASE}"}, {"base": f"ou=branch,{BASE}"}, {"password": "wrong"}])
async def test_a_wrong_base_or_login_lets_the_message_wait(slapd, changes):
    password = changes.pop("password", "Grüße ½")
    assert await search(slapd, "ann", password, **changes) == "open "


class RangedDirectory:
    """Answers as Active Directory does for a group of five members, two at a time."""

    def __init__(self, last):
        self.result, self._last = {"result": 0}, last

    def search(self, base, query, scope, aliases, names, **more):
        first = int(names[0].partition("=")[2].partition("-")[0] or 0)
        key = f"member;range={first}-{'*' if first == 4 else first + 1}"
        values = (
            {"member": [], key: [b"%d" % n for n in range(first, min(first + 2, 5))]} if first <= self._last else {}
        )
        self.response = [{"type": "searchResEntry", "dn": "cn=all", "raw_attributes": values}]


@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # open_ldap, which hides those of ldap3, is not called
def test_all_ranges_of_a_large_group_are_read(monkeypatch):
    options = LdapOptions(ldap="", base="", filter=FilterTemplate(""), lists=("member",))
    directory = DirectorySearch(options, SimpleNamespace())
    monkeypatch.setattr(directory, "_connect", lambda password: nullcontext(RangedDirectory(last=4)))
    assert directory._find("", None)[0] == [{"dn": "cn=all", "member": list("01234")}]
    monkeypatch.setattr(directory, "_connect", lambda password: nullcontext(RangedDirectory(last=2)))
    with pytest.raises(Unavailable, match="after the first 4"):
        directory._find("", None)


def test_a_security_identifier_has_its_usual_text():
    options = LdapOptions(ldap="", base="", filter=FilterTemplate(""), attributes=("objectSid",))
    sid = bytes.fromhex("01020000000000052000000020020000")
    assert entry_tree("", {"objectsid": [sid]}, options)["objectSid"] == "S-1-5-32-544"
