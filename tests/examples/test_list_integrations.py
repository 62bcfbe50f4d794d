"""Integrations with lists, each by configuration alone against APIs of the test."""

import json
from itertools import pairwise

import pytest
from support.bus_process import BusProcess
from support.list_apis import Crm, serving
from support.waiting import until

from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n'

NEW_LEADS = """
[secrets]
crm = "env:CRM_SECRET"
[auth.crm]
oauth2 = "URL/services/oauth2/token"
id = "esb"
secret = "secret:crm"
[target.find]
http = "GET URL/services/data/v62.0/query?q=SELECT+Id+FROM+Lead+WHERE+Email+=+'{body}'"
auth = "crm"
[target.create]
http = "POST URL/services/data/v62.0/composite/sobjects"
auth = "crm"
batch = { count = 200, envelope = '{"allOrNone":false,"records":[...]}', results = "reply", each = "result.success" }
[map.lead]
attributes.type = '"Lead"'
LastName = 'body.name'
Email = 'body.email'
[route.leads]
from = { memory = "files" }
do = [
  { read = "csv" },
  { split = "rows" },
  { enrich = "find", with = "{body.email}", into = "local.known" },
  { keep = "local.known.totalSize == 0", reason = "known" },
  { map = "lead" },
  { write = "json" },
]
to = ["create"]
"""


async def test_rows_become_leads_unless_they_exist_and_200_are_one_request(monkeypatch):
    monkeypatch.setenv("CRM_SECRET", "consumer-secret")
    crm = Crm(leads=[{"Email": "3@example.org", "LastName": "known"}])
    rows = "".join(f"{'' if number == 5 else 'Name'},{number}@example.org\n" for number in range(205))
    with serving(crm) as api:
        async with open_harness(HEAD + NEW_LEADS.replace("URL", api.url), real=["find", "create"]) as bus:
            await bus.send("leads", f"name,email\n{rows}")
            await bus.advance(5)
            dead = await bus.bus.store.read(
                lambda db: db.execute("SELECT error FROM delivery WHERE state = 'dead'").fetchall()
            )
    assert crm.collections == [200, 4]
    assert sorted(lead["Email"] for lead in crm.leads) == sorted(f"{n}@example.org" for n in range(205) if n != 5)
    assert ["REQUIRED_FIELD_MISSING" in reason for (reason,) in dead] == [True]


ISSUE_SUMMARY = """
[var]
people = "query($after: String) { collaborators(first: 2, after: $after) { nodes { login } pageInfo { ... } } }"
issues = "query($login: String, $after: String) { issues(assignee: $login, first: 2, after: $after) { ... } }"
[target.github]
http = "POST URL/graphql"
[target.mail]
smtp = "smtp://127.0.0.1:1"
from = "esb@example.org"
to = "team@example.org"
subject = "Open issues"
[route.summary]
from = { timer = "weekly", cron = "0 8 * * 1", body = "{}" }
to = ["mail"]
[[route.summary.do]]
read = "json"
[[route.summary.do]]
enrich = "github"
with = '{ {"query": var.people} }'
into = "body.people"
items = "body.data.collaborators.nodes"
cursor = "body.data.collaborators.pageInfo.endCursor"
page = "body.variables.after"
[[route.summary.do]]
split = "body.people"
[[route.summary.do]]
enrich = "github"
with = '{ {"query": var.issues, "variables": {"login": body.login}} }'
into = "body.issues"
items = "body.data.issues.nodes"
cursor = "body.data.issues.pageInfo.hasNextPage ? body.data.issues.pageInfo.endCursor : null"
page = "body.variables.after"
[[route.summary.do]]
gather = "split"
[[route.summary.do]]
template = "text"
text = "{each body}{item.login}: {size(item.issues)}, {end}all: {body.map(p, size(p.issues)).sum()}"
"""


def graphql(request):
    issues, variables = {"ada": 5, "bob": 0, "cy": 2}, request.json.get("variables", {})
    name = "issues" if "login" in variables else "collaborators"
    nodes = (
        [{"n": n} for n in range(issues[variables["login"]])]
        if "login" in variables
        else [{"login": n} for n in issues]
    )
    at = int(variables.get("after", "c0")[1:])
    page = nodes[at : at + 2]
    info = {"hasNextPage": at + 2 < len(nodes), "endCursor": f"c{at + len(page)}" if page else None}
    return {"data": {name: {"nodes": page, "pageInfo": info}}}


async def test_the_issues_of_all_collaborators_are_summed_in_one_mail():
    with serving(graphql) as api:
        config = HEAD + ISSUE_SUMMARY.replace("URL", api.url)
        async with open_harness(config, real=["github"]) as bus:
            await bus.send("summary", "{}")
            await bus.settled()
            assert bus.targets["mail"].bodies == [b"ada: 5, bob: 0, cy: 2, all: 7"]


ARTICLES = """
[target.claims]
http = "POST URL/claims"
[target.hyperbole]
http = "POST URL/hyperbole"
batch = { count = 20, wait = "1s", results = "reply" }
[target.fakenews]
http = "POST URL/fakenews"
[target.hydrated]
kafka = "127.0.0.1:1"
topic = "articles_hydrated"
[route.articles]
from = { kafka = "127.0.0.1:1", topic = "articles", group = "esb" }
do = [
  { read = "json" },
  { ask = ["claims", "hyperbole"], with = '{ {"text": body.content} }', into = "local.found" },
  { set = { "local.rank" = 'local.found.hyperbole.hyperbole_rank', "local.claims" = 'local.found.claims.claims' } },
  { enrich = "fakenews", with = '{ {"claims": local.claims, "hyperbole_rank": local.rank} }', into = "local.fake" },
  { set = { "body.score" = 'local.fake.fake_news_rank' } },
  { write = "json" },
]
to = ["hydrated"]
"""


def detectors(request):
    match request.path:
        case "/claims":
            return {"claims": [request.json["text"]]}
        case "/hyperbole":
            return [{"hyperbole_rank": len(item["text"])} for item in request.json]
    return {"fake_news_rank": request.json["hyperbole_rank"] + len(request.json["claims"][0])}


async def test_records_are_enriched_by_three_services_and_one_gets_20_in_a_request():
    with serving(detectors) as api:
        real = ["claims", "hyperbole", "fakenews"]
        async with open_harness(HEAD + ARTICLES.replace("URL", api.url), real=real) as bus:
            for number in range(1, 44):
                await bus.send("articles", json.dumps({"id": number, "content": "x" * number}))
            await bus.advance(2)
            records = [json.loads(body) for body in bus.targets["hydrated"].bodies]
    assert sorted(len(request.json) for request in api.requests if request.path == "/hyperbole") == [3, 20, 20]
    assert sorted((record["id"], record["score"]) for record in records) == [(n, 2 * n) for n in range(1, 44)]


KILLED = """
[target.lines]
http = "GET URL/lines?order={body}"
[target.out]
file = "out"
name = "{message.id}.json"
[route.orders]
do = [
  { read = "json" },
  { enrich = "lines", with = "{body.id}", into = "body.lines", items = "body", page = "page", first = 0 },
  { write = "json" },
]
to = ["out"]
[route.orders.from]
poll = "POST URL/orders"
body = '{ {"from": period.start, "to": period.end} }'
period = { start = "2020-01-01" }
every = "1h"
items = "body"
page = "body.page"
first = 0
"""


async def test_a_window_and_the_pages_of_enrich_go_on_after_kills(tmp_path):
    bus, cuts = BusProcess(tmp_path), {("/orders", "1"), ("/lines", "2")}

    def habit(request):
        page = str(request.json["page"]) if request.path == "/orders" else request.query["page"]
        if (request.path, page) in cuts:
            cuts.discard((request.path, page))
            bus.process.kill()
        if int(page) > 2 or (request.path == "/orders" and request.json["from"] > "2021"):
            return []
        return [{"id": int(page)}] if request.path == "/orders" else [f"{request.query['order']}.{page}"]

    def orders():
        return sorted(
            (json.loads(file.read_text()) for file in tmp_path.glob("out/*.json")), key=lambda item: item["id"]
        )

    with serving(habit) as api:
        bus.table.write_text(HEAD + KILLED.replace("URL", api.url))
        try:
            while len(orders()) < 3:
                bus.start()
                await until(lambda: bus.process.poll() is not None or len(orders()) >= 3)
                assert bus.process.poll() in (None, -9), bus.tail()
        finally:
            bus.process.kill()
            bus.process.wait()
    assert not cuts
    assert orders() == [{"id": n, "lines": [f"{n}.0", f"{n}.1", f"{n}.2"]} for n in range(3)]
    windows = sorted({(item.json["from"], item.json["to"]) for item in api.requests if item.path == "/orders"})
    assert all(before[1] == after[0] for before, after in pairwise(windows))
