"""Each blocking finding stops a new configuration, and each answer that it offers ends it."""

import ast
import re
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

import pytest
from support.paths import ROOT
from support.small_configs import HEAD, registry

from esb.admin.changes.findings import require_answers
from esb.config.loader import load
from esb.errors import ConfigError, Problem

OFFERED = re.compile(r"^  (\S.*?) +# .*((?:\n  [^#\n]*$)*)", re.MULTILINE)
BLOCKING_CALL = re.compile(r"\.block\(|\banswers=|\.add_blocking\(")
TRIED_WITH_THEIR_SUBJECT = {
    "W277",
    "W278",
    "W279",
    "W302",
    "W308",
    "W318",
    "W326",
    "W615",
    "W780",
    "W784",
    "W841",
    "W850",
    "W993",
    "W995",
}
SECRETS = '[secrets]\nstore = "env:STORE"\nhook = "env:HOOK"\n'
PARTNERS = '[auth.partners]\nusers = { acme = "secret:hook" }\n'
ERP = '[target.erp]\nmemory = "erp"\n'
JSON = '{ read = "json" }'
IN_BUS = ("[bus]\n", "[bus]\n@\n")
IN_TARGET = ("[target.erp]\n", "[target.erp]\n@\n")
IN_ROUTE = ("[route.orders]\n", "[route.orders]\n@\n")
IN_FROM = ("from = { ", "from = { @, ")
AT_END = ("# end\n", "@\n")


class Trial(NamedTuple):
    """A configuration with a finding. Each of `edits` replaces a text, and `@` in it is the next offered answer."""

    code: str
    text: str
    edits: list[tuple[str, str]]
    files: Mapping[str, str] = {}


def route(*steps: str, source: str = 'memory = "in"', rest: str = 'to = ["erp"]') -> str:
    return f"[route.orders]\nfrom = {{ {source} }}\ndo = [{', '.join(steps)}]\n{rest}\n"


def computing(code: str, expression: str, count: int) -> Trial:
    step = f"""{{ set = {{ "body.x" = '{expression}' }} }}"""
    return Trial(code, ERP + route(JSON, step, '{ write = "json" }'), [(expression, "@")] * count)


def sending(code: str, options: str, edits: list[tuple[str, str]], before: str = "") -> Trial:
    return Trial(code, f"{before}[target.erp]\n{options}\n{route(JSON)}", edits)


def with_table(code: str, compared: str, table: str, edits: list[tuple[str, str]]) -> Trial:
    cases = f'cases = {{ table = "ways.csv", {compared}, otherwise = "park" }}'
    return Trial(code, ERP + route(JSON, rest=cases), edits, {"lookups/ways.csv": table})


BERLIN = '[bus]\ntime_zone = "Europe/Berlin"\n'
BY_COUNTRY = "when = { country = 'body.country' }"
IN_CASES = ("otherwise =", "@, otherwise =")
KEEP = """{ keep = 'body.total > 100', reason = "small" }"""
CASE_WITHOUT_STEPS = ']\ncases = [{ otherwise = true, to = ["audit"] }]'
FILTERING_CASE = CASE_WITHOUT_STEPS.replace("to =", f"do = [{KEEP}], to =")
FILTERING_ROUTE = f", @{CASE_WITHOUT_STEPS}"
BIG = """{ name = "big", when = 'body.total >= 100', to = ["erp"] }"""
HUGE = """{ name = "huge", when = 'body.total >= 1000', park = "look" }"""
OK = 'ok = "status == 409 || !has(reply.error)"'
PUT = 'http = "PUT https://erp.example.org/{body.id}"'
START = 'start = "2030-01-01T08:00:00"'
SCHEMATRON = """<schema xmlns="http://purl.oclc.org/dsdl/schematron">
<pattern><rule context="Order"><assert test="Total">no total</assert></rule></pattern></schema>"""
XSD = '<schema xmlns="http://www.w3.org/2001/XMLSchema"><element name="Order"/></schema>'
LOCAL_QUEUE = 'amqp = "amqp://localhost", queue = "orders"'
GROUP = '[bus]\nbroker = "amqp://mq:5672/plant"\nhomes = true\n'
GATHER = '{ gather = "{body.id}", until = { idle = "1m" } }'
IN_ORDER = 'order_by = "{body.id}"\nto = ["erp"]'
WRITE_JSON = '{ write = "json" }'
COMMA_CSV = '{ write = "csv", delimiter = ";", decimal = "," }'
ITEMS = '[lookup.items]\ncsv = "items.csv"\nkey = "sku"\n'
ENRICH = '{ enrich = "items", with = "{body.sku}", into = "body.item" }'
TABLE = '[target.erp]\nsql = "sqlite:///shop.db"\ntable = "t"\nupsert = "sku"\n'
SSO = '[auth.sso]\noidc = "https://login.example.org"\nid = "esb"\n[group.sales]\n'
LDAP = '[auth.corp]\nldap = "ldaps://dc.example.org"\nbase = "DC=example,DC=org"\n'
TIMER = 'every = "1h", body = "[]"'
SIX_FIELDS = 'cron = "30 6 * * * *"'


def reading(expression: str) -> str:
    return ERP + ITEMS + route(JSON, f"""{{ set = {{ "body.x" = '{expression}' }} }}""", WRITE_JSON)


TRIALS = [
    Trial(
        "W333", GROUP + ERP + route(JSON, source=LOCAL_QUEUE, rest='once = "{body.id}"\nto = ["erp"]'), [IN_FROM] * 2
    ),
    with_table("W350", BY_COUNTRY, "country,to,note\n,erp,a\nDE,erp,b\n", [(",erp,a\nDE,erp,b", "DE,erp,b\n,erp,a")]),
    Trial("W368", ERP + route(source=f'timer = "daily", {SIX_FIELDS}'), [(SIX_FIELDS, "@")] * 2),
    Trial("W444", ERP + route('{ read = "xlsx" }', COMMA_CSV), [('"xlsx"', '"xlsx", @')] * 2),
    with_table("W460", BY_COUNTRY, "country,to\n1.1,erp\n1.10,erp\n", [("body.country", "@")]),
    with_table("W460", "on = 'body.code'", "key,to\n1.1,erp\n1.10,erp\n", [("body.code", "@")]),
    Trial(
        "W650",
        SSO + '[lookup.plants]\ncsv = "plants.csv"\nkey = "code"\neditors = ["ann@sso"]\n',
        [('id = "esb"', 'id = "esb"\n@')] * 3,
        {"lookups/plants.csv": "code\nHH\n"},
    ),
    Trial("W652", LDAP + ERP + route(source='http = "POST /a", auth = "corp"'), [("base =", "@\nbase ="), AT_END]),
    Trial("W785", ERP + route(JSON, GATHER, rest=IN_ORDER), [IN_TARGET] * 3),
    Trial(
        "W893",
        reading('default(lookup("items", body.sku).ean, "")'),
        [AT_END],
        {"lookups/items.csv": "sku,ean13\nA,1\n"},
    ),
    Trial("W940", ERP + route() + "# GUESS city: one value does not prove this rule\n", [("# GUESS", "#")]),
    sending("W312", f'{PUT}\nid_header = "Idempotency-Key"\nok = "status in [200, 409]"', [IN_TARGET] * 2),
    sending("W315", f"{PUT}\n{OK}", [(OK, "@"), IN_TARGET]),
    Trial("W320", ERP + route(JSON, rest=f"cases = [{BIG}, {HUGE}]"), [(f"{BIG}, {HUGE}", f"{HUGE}, {BIG}")]),
    Trial(
        "W343",
        f'{ERP}[target.audit]\nmemory = "audit"\n'
        + route(JSON, rest='to = ["erp"]').replace("]\nto", f"{FILTERING_CASE}\nto"),
        [(FILTERING_CASE, CASE_WITHOUT_STEPS.replace('to = ["audit"]', "@")), (FILTERING_CASE, FILTERING_ROUTE)],
    ),
    with_table("W351", BY_COUNTRY, "country,to\n50*,erp\n", [("50*", "(starts with) 50"), ("50*", "(exactly) 50*")]),
    with_table("W353", BY_COUNTRY, "country,customer,to,note,\nDE,ACME,erp,,\n", [(BY_COUNTRY, "@"), IN_CASES]),
    with_table("W353", "on = 'body.c'", "key,Sold to,b,to\nDE,ACME,,erp\n", [("on = 'body.c'", "@"), IN_CASES]),
    Trial(
        "W424",
        ERP + route('{ check = "order@1" }'),
        [("order@1.sch", "order-rules@1.sch")],
        {"contracts/order@1.xsd": XSD, "contracts/order@1.sch": SCHEMATRON},
    ),
    computing("W440", "int(double(body.total) * 100.0)", 1),
    computing("W441", "int(body.cents) / 100", 2),
    computing("W442", "default(body.net - body.discount, 0)", 2),
    Trial("W441", ERP + route(JSON, '{ template = "text", text = "{19 / 100}" }'), [("19 / 100", "@")] * 2),
    sending("W452", 'sql = "postgresql://esb@localhost/erp"\ntable = "t"\nupsert = "id"', [IN_TARGET] * 2, BERLIN),
    sending(
        "W452",
        'sql = "postgresql://esb@localhost/erp"\ntable = "t"\nupsert = "id"\ntime_zone = "Asia/Tokyo"',
        [IN_BUS] * 2,
        "[bus]\n",
    ),
    Trial("W452", f"{BERLIN}{ERP}[topic.news]\n" + route(source=f'topic = "news", {START}'), [(START, "@")] * 2),
    Trial(
        "W452",
        f"[bus]\n{ERP}" + route("{ log = '{today}' }", source='cron = "0 1 * * *", zone = "Asia/Tokyo"'),
        [("today", "@"), IN_BUS],
    ),
    Trial("W510", '[target.erp]\nfile = "./in"\n' + route(source='file = "in"'), [("./in", "out")]),
    Trial(
        "W611",
        f'{ERP}[auth.a]\napi-key = "file:a.keys"\n' + route(source='mllp = "127.0.0.1:2575", auth = "a"'),
        [('auth = "a"', "@")],
    ),
    Trial("W614", f'[bus]\nhttp = ":8080"\n{PARTNERS}{ERP}' + route(source='http = "POST /a"'), [IN_FROM] * 3),
    Trial("W614", ERP + route(source='mllp = "0.0.0.0:2575"'), [IN_FROM] * 2),
    Trial(
        "W642",
        f'{ERP}batch = {{ as = "lines" }}\n' + route(JSON, '{ write = "json", indent = 2 }'),
        [("indent = 2", "@")],
    ),
    Trial(
        "W791",
        '[bus]\n[target.erp]\nhttp = "* https://erp.example.org"\n'
        + route(source='http = "GET /{rest...}", reply = "from:erp"'),
        [IN_FROM, IN_BUS, IN_FROM],
    ),
    sending("W822", 'http = "PUT https://erp.example.org/a#{body.id}"', [("a#", "a@")]),
    Trial(
        "W822",
        '[target.erp]\nhttp = "DELETE https://erp.example.org/{body.id}"\n'
        + route(JSON, """{ set = { "body.plant" = '"7"' } }"""),
        [("{body.id}", "{body.id}?plant={body.plant}")],
    ),
    sending(
        "W840",
        'sql = "mariadb://esb@localhost/erp"\nstatement = "SELECT :id, NOW()"\nonly_reads = true',
        [IN_TARGET] * 2,
    ),
    sending("W951", 'http = "PUT https://erp.example.org/{urlEncode(body.id)}"', [("urlEncode(body.id)", "body.id")]),
    Trial(
        "W951",
        ERP
        + "safe_to_repeat = true\n"
        + route(source='poll = "POST https://erp.example.org", every = "1m", body = "a={urlEncode(\'b\')}"'),
        [("urlEncode", "@")],
    ),
    Trial(
        "W954",
        ERP + route('{ read = "csv" }', '{ split = "rows" }', '{ write = "json" }', source='file = "in"'),
        [('"rows"', '"rows", @'), IN_ROUTE, IN_ROUTE],
    ),
    Trial(
        "W954", ERP + route(JSON, source='poll = "GET https://a.example.org", items = "body"'), [IN_ROUTE, IN_TARGET]
    ),
    Trial("W954", ERP + route(JSON, '{ split = "body" }', source=TIMER), [('"body"', '"body", @'), IN_TARGET]),
    Trial("W855", ERP + route(source='tcp = "127.0.0.1:4001", frame = "crlf"'), [IN_FROM] * 2),
    sending("W855", 'serial = "/dev/ttyS1"\nframe = "lf"\norder_by = "all"\nsafe_to_repeat = false', [IN_TARGET] * 2),
    sending("W963", 'file = "{body.kind}"', [('"{body.kind}"', "@")]),
]


def files_of(trial: Trial) -> dict[str, str]:
    return {"routes.toml": f"{HEAD}{SECRETS}{trial.text}# end\n", **trial.files}


async def findings_of(folder: Path, files: Mapping[str, str]) -> list[Problem]:
    """The findings for which a bus with these files would not start."""
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    config = load(folder / "routes.toml", registry())
    try:
        await require_answers(config, registry())
    except ConfigError as error:
        return list(error.problems)
    return []


async def codes_of(folder: Path, text: str) -> list[str]:
    return [problem.code for problem in await findings_of(folder, {"routes.toml": HEAD + SECRETS + text})]


@pytest.mark.parametrize("trial", TRIALS, ids=lambda trial: trial.code)
async def test_a_finding_blocks_until_any_of_its_answers_is_pasted(trial: Trial, tmp_path: Path) -> None:
    files = files_of(trial)
    found = await findings_of(tmp_path / "wrong", files)
    assert [problem.code for problem in found] == [trial.code]

    answers = ["".join(parts) for parts in OFFERED.findall(found[0].hint)]
    edits = [(old, new) for old, new in trial.edits if "@" in new and "@" not in old]
    if edits:
        pasted = [(old, new.replace("@", answer)) for (old, new), answer in zip(edits, answers, strict=True)]
    else:
        pasted = trial.edits
    for number, (old, new) in enumerate(pasted):
        edited = {name.replace(old, new): text.replace(old, new) for name, text in files.items()}
        assert await findings_of(tmp_path / str(number), edited) == [], new


def raised_as_blocking(file: Path) -> set[str]:
    """The codes in the calls of a module that raise a blocking finding whose answers are settings."""
    text = file.read_text()
    nodes = ast.walk(ast.parse(text)) if BLOCKING_CALL.search(text) else ()
    calls = [ast.unparse(node) for node in nodes if isinstance(node, ast.Call)]
    calls = [call for call in calls if "waive_if=" not in call]
    return {code for call in calls if BLOCKING_CALL.search(call) for code in re.findall(r"'(W\d{3})'", call)}


def test_each_code_that_the_source_raises_as_blocking_is_tried() -> None:
    files = [*(ROOT / "esb").rglob("*.py"), *(ROOT / "plugins").rglob("*.py")]
    blocking = {code for file in files for code in raised_as_blocking(file)}
    assert "W954" in blocking
    assert blocking - TRIED_WITH_THEIR_SUBJECT <= {trial.code for trial in TRIALS}


LISTENING = {
    "http": 'http = "POST /orders"',
    "soap": 'soap = "orders.wsdl", path = "/orders"',
    "mllp": 'mllp = "HOST:2575"',
    "tcp": 'tcp = "HOST:4001", may_lose = true',
    "smtp": 'smtp = "HOST:2525"',
}


def test_each_source_that_can_listen_is_tried() -> None:
    sources = (component for component in registry().components.values() if component.kind == "source")
    listening = {one.name for one in sources if {"listener", "allow"} & set(one.options.__struct_fields__)}
    assert listening - {"as2"} == LISTENING.keys()  # it takes only signed documents


@pytest.mark.parametrize("adapter", LISTENING)
@pytest.mark.parametrize(
    ("host", "more", "codes"),
    [
        ("0.0.0.0", "", ["W614"]),
        ("[::]", ", open = false", ["W614"]),
        ("", ", open = true", []),
        ("127.0.0.1", "", []),
        ("[::1]", "", []),
    ],
)
async def test_a_port_beyond_loopback_needs_an_answer(
    adapter: str, host: str, more: str, codes: list[str], tmp_path: Path
) -> None:
    text = '[bus]\nhttp = "HOST:8080"\n' + ERP + route(source=LISTENING[adapter] + more)
    assert await codes_of(tmp_path, text.replace("HOST", host)) == codes


@pytest.mark.parametrize("source", ['http = "POST /a", listener = "wide"', 'mllp = "listener:wide"'])
@pytest.mark.parametrize(("client_ca", "codes"), [("", ["W614"]), (', client_ca = "ca.pem"', [])])
async def test_only_tls_that_asks_for_certificates_is_a_login(
    source: str, client_ca: str, codes: list[str], tmp_path: Path
) -> None:
    listener = f'[listener.wide]\nbind = ":8443"\ntls = {{ cert = "c.pem", key = "k.pem"{client_ca} }}\n'
    assert await codes_of(tmp_path, listener + ERP + route(source=source)) == codes


@pytest.mark.parametrize(
    "text",
    [
        ERP + route(source='tcp = "192.0.2.7:4001", dial = true, may_lose = true'),
        f'[bus]\nhttp = ":8080"\n{ERP}' + route(source='file = "in"'),
        '[target.erp]\nfile = "out"\nname = "all.txt"\nappend = true\n' + route(JSON, '{ write = "json", indent = 2 }'),
        f'{ERP}batch = {{ as = "ndjson" }}\n' + route(JSON, '{ write = "json", indent = 2 }'),
        '[target.erp]\nfile = "in"\n' + route(JSON, KEEP, source='file = "in"'),
        '[target.erp]\nfile = "in"\n' + route(JSON, source='file = "in"', rest=f"cases = [{BIG}]"),
        '[target.erp]\nfile = "in"\nname = "{body.name}"\n' + route(JSON, source='file = "in", match = "*.json"'),
        '[target.erp]\nfile = "./{today}"\n' + route(source='file = "in"'),
        '[target.erp]\nfile = "in"\n' + route(source='file = "in", trigger = "NAME.ok"'),
    ],
)
async def test_a_job_that_may_be_right_starts(text: str, tmp_path: Path) -> None:
    assert await codes_of(tmp_path, text) == []


@pytest.mark.parametrize(
    ("compared", "table"),
    [
        ("on = 'body.zip'", "key,to\n50*,erp\n"),
        ("when = { total = 'body.total' }", "total,to\n< 10,erp\n> 10,erp\n"),
        (f'{BY_COUNTRY}, ignore = ["notes", "gone"]', "country,to,Notes\nDE,erp,> 3 years\n"),
    ],
)
async def test_a_table_that_may_be_right_starts(compared: str, table: str, tmp_path: Path) -> None:
    assert await findings_of(tmp_path, files_of(with_table("", compared, table, []))) == []


@pytest.mark.parametrize(
    "trial",
    [
        Trial("W333", GROUP + ERP + route(source=LOCAL_QUEUE), []),
        with_table("W350", BY_COUNTRY, "country,to\nDE,erp\nDE,erp\n", []),
        Trial("W368", ERP + route(source='timer = "daily", cron = "0 0 6 * * *"'), []),
        Trial("W368", ERP + route(source='timer = "often", cron = "*/10 * * * * *"'), []),
        Trial("W444", ERP + route('{ read = "csv", delimiter = ";", decimal = "," }', WRITE_JSON), []),
        Trial("W444", ERP + ITEMS + route(JSON, ENRICH, COMMA_CSV), [], {"lookups/items.csv": "sku,n\nA,10.20\n"}),
        Trial("W785", TABLE + route(JSON, GATHER, rest=IN_ORDER), []),
        Trial(
            "W785",
            ERP
            + route(JSON, GATHER, rest=IN_ORDER.replace("erp", "route:next"))
            + '[route.next]\nfrom = { route = true }\norder_by = "all"\nto = ["erp"]\n',
            [],
        ),
        Trial("W893", reading('lookup("items", body.sku).ean'), [], {"lookups/items.csv": "sku,ean13\nA,1\n"}),
    ],
    ids=lambda trial: trial.code,
)
async def test_a_job_that_is_right_or_fails_visibly_starts(trial: Trial, tmp_path: Path) -> None:
    assert await findings_of(tmp_path, files_of(trial)) == []
