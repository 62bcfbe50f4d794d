"""A request gets 400 for an invalid value of its caller, and 502 for one of anybody else. No reply has
the words of a database."""

import asyncio
import json
import shutil
from contextlib import asynccontextmanager

import pytest
from support.servers.databases import PASSWORD, by_psqlodbc, mariadb_server, postgresql_server, sqlite_file
from support.soap_server import FOLDER
from support.waiting import until

from esb import Rejected, Reply
from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

HEAD = """esb = 2
[defaults]
owner = "shop@example.org"
[target.spare]
http = "GET http://127.0.0.1:9/spare"
[target.credit]
"""
MOCK = 'http = "GET http://127.0.0.1:9/credit"'
SOAP = 'soap = "contracts/orders.wsdl"\noperation = "{}"\nonly_reads = true'
OWN = 'from = { http = "GET /credit/{id}", reply = "from:route:credit" }\n'
TARGET = OWN.replace("route:credit", "credit")
REPLY = '{ reply = "{local.found}" }'
BEHIND = "\n[route.behind]\nfrom = { route = true }\n"
BY_ID = "{ id = 'source.path.id' }"
WHOLE_BODY = '"{body}"'


def enrich(given=BY_ID, more="", target="credit"):
    return f'{{ enrich = "{target}", with = {given}, into = "local.found"{more} }}'


def asking(given=BY_ID, more=""):
    return f"{OWN}do = [{enrich(given, more)}, {REPLY}]"


ROUTES = {
    "enrich": asking(),
    "miss": asking(more=', miss = "reply 404"'),
    "target": f'{TARGET}to = ["credit"]',
    "second request": f"{OWN}do = [{enrich(target='spare')}, {enrich()}, {REPLY}]",
    "handover": f'{TARGET}to = ["route:behind"]{BEHIND}to = ["credit"]',
    "call": f"{OWN}do = [{enrich(target='route:behind')}, {REPLY}]{BEHIND}do = [{enrich(WHOLE_BODY)}, {REPLY}]",
    "not stored": asking().replace('" }\n', '", keep = "undelivered" }\n', 1),
}


@asynccontextmanager
async def open_shop(folder, target, route, *, is_real=True):
    shutil.copytree(FOLDER / "contracts", folder / "contracts")
    secrets = '[secrets]\ndb = "env:DB_PASSWORD"\n' if "secret:db" in target else ""
    registry = load_plugins(folder / "adapters")
    config = load(write_config(folder, f"{HEAD}{target}\n{secrets}[route.credit]\n{route}", {}), registry)
    async with open_config_harness(config, registry, folder, real=("credit",) * is_real) as harness:
        harness.targets["spare"].answer(*[Reply(status=200, body=b'{"id": "n/a"}')] * 3)
        yield harness


async def request(harness, value, method="GET", body=b""):
    about = {"method": method, "path": {"id": value}, "query": {}}
    sender = asyncio.ensure_future(harness.send("credit", body, about=about))
    await until(sender.done)
    return sender.result().reply


@pytest.mark.parametrize("route", ROUTES.values(), ids=ROUTES)
@pytest.mark.soak(ci_step=3)
async def test_a_refused_value_gives_400_only_to_the_caller_who_has_sent_it(tmp_path, route):
    async with open_shop(tmp_path, MOCK, route, is_real=False) as harness:
        harness.targets["credit"].answer(*[Rejected("no number").with_invalid_values("abc") for _ in range(2)])
        reply = await request(harness, "abc")
        problem = json.loads(reply.body)
        assert (reply.status, problem["code"]) == (400, "D463")
        assert problem["detail"].startswith("the path parameter id ")
        assert not harness.bus.reading_requests.problems.list_open()
        assert (await request(harness, "7")).status == 502


UNSENT = {
    "soap": (SOAP.format("PlaceOrder"), "{ Sku = '\"A\"', Count = 'source.path.id' }", ["abc", "9" * 20, "\x01"]),
    "soap facet": (SOAP.format("PlaceOrder"), "{ Sku = 'source.path.id', Count = '1' }", ["A" * 11]),
    "soap rpc": (SOAP.format("Price"), "{ sku = '\"A\"', count = 'source.path.id' }", ["abc"]),
    "http": ('http = "GET http://127.0.0.1:9/credit/{body.id}"', BY_ID, ["..", " "]),
    "file": ('read_file = "."\nname = "{body.id}"', BY_ID, [".hidden", "a" * 300]),
    "conversion": (MOCK, "{ id = 'int(source.path.id)' }", ["abc", "1.5"]),
    "date": (MOCK, "{ id = 'date(source.path.id, \"%Y-%m-%d\")' }", ["2027-02-30"]),
}


@pytest.mark.parametrize(("target", "given", "values"), UNSENT.values(), ids=UNSENT)
@pytest.mark.soak(ci_step=3)
async def test_a_value_of_which_no_request_can_be_made_gives_400(tmp_path, target, given, values):
    async with open_shop(tmp_path, target, asking(given)) as harness:
        assert {value: (await request(harness, value)).status for value in values} == dict.fromkeys(values, 400)


FAULTS_OF_OTHERS = {
    "misspelt element": asking("{ Sku = '\"A\"', Cuont = 'source.path.id' }"),
    "wrong constant": asking("{ Sku = 'source.path.id', Count = '\"many\"' }"),
    "partner": f"{OWN}do = [{enrich(target='spare')}, "
    + enrich("{ Sku = 'source.path.id', Count = 'local.found.id' }")
    + f", {REPLY}]",
    "partner, converted": f"{OWN}do = [{enrich(target='spare')}, "
    + enrich("{ Sku = 'source.path.id', Count = 'int(local.found.id)' }")
    + f", {REPLY}]",
}


@pytest.mark.parametrize("route", FAULTS_OF_OTHERS.values(), ids=FAULTS_OF_OTHERS)
@pytest.mark.soak(ci_step=4)
async def test_a_fault_of_the_configuration_or_of_a_partner_gives_502(tmp_path, route):
    async with open_shop(tmp_path, SOAP.format("PlaceOrder"), route) as harness:
        assert (await request(harness, "abc")).status == 502


@pytest.fixture(scope="module")
def postgresql():
    with postgresql_server() as server:
        server.run("""CREATE TABLE t (n int, u uuid, d date, name text);
            INSERT INTO t VALUES (7, NULL, NULL, 'Miller')""")
        yield server


def querying(server, statement):
    login = '\npassword = "secret:db"' if server.port else ""
    return f'sql = "{server.url}"\nstatement = "{statement}"\nrows = "one"{login}'


async def statuses(folder, server, statement, values):
    async with open_shop(folder, querying(server, statement), ROUTES["miss"]) as harness:
        replies = [await request(harness, value) for value in values]
    assert not any(b"Miller" in reply.body or b"for type" in reply.body for reply in replies)
    return [reply.status for reply in replies]


@pytest.mark.postgres
@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("SELECT n FROM t WHERE n = :id", {"7": 200, "8": 404, "abc": 400, "9" * 20: 400, "": 400}),
        ("SELECT n FROM t WHERE u = :id", {"abc": 400}),
        ("SELECT n FROM t WHERE d = :id", {"2027-02-30": 400}),
        ("SELECT n FROM t WHERE name = :id", {"a\0b": 400}),
        ("SELECT n FROM t LIMIT :id", {"1": 200, "-1": 400}),
        ("SELECT name::int FROM t WHERE n = :id", {"7": 502}),
        ("SELECT n / 0 FROM t WHERE n = :id", {"7": 502}),
    ],
    ids=["integer", "uuid", "date", "text", "limit", "stored value", "wrong statement"],
)
async def test_postgresql_refuses_a_callers_value_or_its_own(tmp_path, postgresql, monkeypatch, statement, expected):
    monkeypatch.setenv("DB_PASSWORD", PASSWORD)
    assert await statuses(tmp_path, postgresql, statement, expected) == list(expected.values())


@pytest.mark.postgres
@pytest.mark.psqlodbc
async def test_a_database_behind_odbc_refuses_a_callers_value(tmp_path, postgresql, monkeypatch):
    monkeypatch.setenv("DB_PASSWORD", PASSWORD)
    found = await statuses(tmp_path, by_psqlodbc(postgresql), "SELECT n FROM t WHERE n = :id", ["7", "abc", "\0"])
    assert found == [200, 400, 400]


@pytest.mark.mariadb
async def test_mariadb_is_not_asked_for_a_number_that_is_none(tmp_path, monkeypatch):
    monkeypatch.setenv("DB_PASSWORD", PASSWORD)
    with mariadb_server() as server:
        server.run("CREATE TABLE t (n int); INSERT INTO t VALUES (7)")
        assert await statuses(tmp_path, server, "SELECT n FROM t WHERE n = :id", ["7", "7abc"]) == [200, 400]


@pytest.mark.parametrize("statement", ["INSERT INTO hidden VALUES (:n)", "INSERT INTO t VALUES (:n)"])
async def test_the_sender_of_a_dead_letter_gets_no_words_of_the_database(tmp_path, statement):
    server = sqlite_file(tmp_path / "shop.db")
    server.run("CREATE TABLE t (n int CONSTRAINT hidden CHECK (n > 0))")
    one_attempt = 'retry = "once"\n[retry.once]\ntransient = { attempts = 1 }'
    target = f'sql = "{server.url}"\nstatement = "{statement}"\n{one_attempt}'
    route = 'from = { http = "POST /credit", reply = "200 after delivered" }\nto = ["credit"]'
    async with open_shop(tmp_path, target, route) as harness:
        reply = await request(harness, "", "POST", b'{"n": -1}')
    assert reply.status == 502
    assert b"the database" in reply.body and b"hidden" not in reply.body


WRITTEN = '{ write = "json" }'
READ = '{ read = "json" }, '
FIRST_QTY = '{ set = { "body.n" = "body.lines[0].qty" } }, { remove = ["body.lines"] }'
POSTS = {
    # the steps, the recipients, the body, and the part that the reply names
    "unread": ("", '"credit"', b'{"n": "abc"}', "the field n"),
    "mapped": (READ + FIRST_QTY, '"credit"', b'{"lines": [{"qty": 2.5}]}', "the field qty"),
    "form": ('{ read = "form" }, ' + WRITTEN, '"credit"', b"n=abc", "the field n"),
    "enrich": (READ + enrich(WHOLE_BODY), '"spare"', b'{"n": "abc"}', "the field n"),
    "wrong constant": (READ + """{ set = { "body.n" = '"many"' } }""", '"credit"', b'{"n": "abc"}', None),
    "partly delivered": ("", '"credit", "archive"', b'{"n": "abc"}', None),
}


@pytest.mark.parametrize(("steps", "to", "body", "part"), POSTS.values(), ids=POSTS)
@pytest.mark.soak(ci_step=5)
async def test_a_writing_request_gets_400_for_its_own_value_if_nothing_is_written(tmp_path, steps, to, body, part):
    server = sqlite_file(tmp_path / "shop.db")
    server.run("CREATE TABLE t (n int)")
    statement = "INSERT INTO t VALUES (:n) RETURNING n"
    target = f'sql = "{server.url}"\nstatement = "{statement}"\n[target.archive]\nmemory = "archive"'
    route = f'from = {{ http = "POST /credit", reply = "200 after delivered" }}\ndo = [{steps}]\nto = [{to}]'
    async with open_shop(tmp_path, target, route) as harness:
        reply = await request(harness, "", "POST", body)
    problem = json.loads(reply.body)
    assert (reply.status, problem["code"]) == ((400, "D463") if part else (502, "D460"))
    assert part is None or problem["detail"].startswith(f"{part} ")
