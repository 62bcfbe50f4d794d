"""The reference says what the code says: every key has a word and an example, and every example is accepted."""

import inspect
import re
import tomllib
from pathlib import Path

import click
import pytest
from generators import commands as reference
from generators.keys import BLOCK, SECTIONS, describe_keys, fill_pages, format_default
from msgspec.structs import replace
from support.config_schema import fits
from support.paths import ROOT
from support.workbooks import workbook

from esb.cli import COMMANDS, GROUPS, esb
from esb.config.loader import load_with_problems
from esb.config.sections.access.logins import LOGIN_KEYS
from esb.config.specs.checks import ProbeSpec, Waiver
from esb.config.toml import keys
from esb.config.tools.words import read_words
from esb.plugin.component import RESERVED_KEYS, YIELDING_KEYS
from esb.plugin.registry import load_plugins

REGISTRY = load_plugins()
WORDS = read_words()
REFERENCE = ROOT / "docs" / "reference"
PARTS = [f"{kind}.{name}" for kind, name in sorted(REGISTRY.components)] + [f"login.{kind}" for kind in LOGIN_KEYS]

HEAD = """esb = 2
{top}
[secrets]
admin = "env:A"
erp = "env:E"
hook = "env:H"
proxy = "env:P"
our_key = "env:K"
our_phrase = "env:W"
bank_key = "env:B"
field-key = "env:F"
[target.erp]
memory = "erp"
[auth.partners]
api-key = "file:keys"
[steps.tidy]
do = [{{ remove = ["body.note"] }}]
[map.order]
id = 'body.id'
[policy.partner]
retry = "patient"
[template.csv-to-http]
params = {{ folder = {{ default = "in" }} }}
route = {{ from = {{ file = "${{folder}}" }} }}
"""
TABLES = {
    '"find"': '[target.find]\nhttp = "GET https://erp.example.org/orders/{message.id}"\n',
    "products": '[lookup.products]\ncsv = "products.csv"\nkey = "sku"\n',
    "terms": "[decision.terms]\ncsv = \"terms.csv\"\nwhen = { country = 'body.country' }\n",
}
"""Only an example that names one of these gets it: reading them takes a third of a load."""
ROUTE = {"owner": '"a"', "from": '{ memory = "in" }', "to": '["erp"]', "do": '[{ read = "json" }, { write = "json" }]'}
CHANNELS = '[notify.ops]\nwebhook = "https://x"\n[notify.pager]\npagerduty = "secret:erp"\n'
QUESTION_KEYS = ("target", "arrived", "not_arrived")
BESIDE = {
    "bus": "[bus]\n{line}",
    "bus admin": '[bus]\nadmin_key = "secret:admin"\n{line}',
    "bus approve": '[bus]\napprovers = "partners"\n{line}',
    "bus approvers": '[auth.approvers]\napi-key = "file:approvers"\n[bus]\n{line}',
    "bus.tracing": '[bus.tracing]\notlp = "http://127.0.0.1:4318"\n{line}',
    "bus.tracing otlp": "[bus.tracing]\n{line}",
    "bus.outbox": "[bus.outbox]\n{line}",
    "defaults": "[defaults]\n{line}",
    "target": '[target.x]\nmemory = "x"\n{line}',
    "target auth": '[target.x]\nmemory = "x"\n{line}\n[auth.erp]\nbearer = "secret:erp"',
    "listener": '[listener.x]\nbind = ":1"\n{line}',
    "listener bind": "[listener.x]\n{line}",
    "listener.tls": '[listener.x]\nbind = ":1"\ntls = {{ cert = "c", key = "k", {line} }}',
    "listener.tls cert": '[listener.x]\nbind = ":1"\ntls = {{ key = "k", {line} }}',
    "listener.tls key": '[listener.x]\nbind = ":1"\ntls = {{ cert = "c", {line} }}',
    "tls": '[target.x]\ntcp = "host:1"\ntls = {{ {line} }}',
    "tls cert": '[target.x]\ntcp = "host:1"\ntls = {{ key = "k", {line} }}',
    "tls key": '[target.x]\ntcp = "host:1"\ntls = {{ cert = "c", {line} }}',
    "tls client_ca": '[route.x]\nowner = "a"\nto = ["erp"]\n'
    'from = {{ tcp = ":1", tls = {{ cert = "c", key = "k", {line} }} }}',
    "auth": "[auth.x]\n{line}",
    "auth basic": '[auth.x]\npassword = "secret:erp"\n{line}',
    "auth ntlm": '[auth.x]\npassword = "secret:erp"\n{line}',
    "auth user": '[auth.x]\nbasic = true\npassword = "secret:erp"\n{line}',
    "auth password": '[auth.x]\nbasic = "u"\n{line}',
    "auth oauth2": '[auth.x]\nid = "u"\nsecret = "secret:erp"\n{line}',
    "auth id": '[auth.x]\noauth2 = "https://x/t"\nsecret = "secret:erp"\n{line}',
    "auth secret": '[auth.x]\noauth2 = "https://x/t"\nid = "u"\n{line}',
    "auth refresh_token": '[auth.x]\noauth2 = "https://x/t"\nid = "u"\n{line}',
    "auth scope": '[auth.x]\noauth2 = "https://x/t"\nid = "u"\nsecret = "secret:erp"\n{line}',
    "bus.canary config": "[bus.canary]\n{line}",
    "bus.canary": '[bus.canary]\nconfig = "next.toml"\n{line}',
    "bus.canary table": "[bus.canary]\n{line}",
    "waive code": '[[waive]]\nat = "target.erp"\nreason = "r"\nuntil = 2027-03-31\n{line}',
    "waive at": '[[waive]]\ncode = "W302"\nreason = "r"\nuntil = 2027-03-31\n{line}',
    "waive reason": '[[waive]]\ncode = "W302"\nat = "target.erp"\nuntil = 2027-03-31\n{line}',
    "waive doubt": '[[waive]]\ncode = "W481"\nat = "route.orders"\nreason = "r"\n{line}',
    "waive until": '[[waive]]\ncode = "W302"\nat = "target.erp"\nreason = "r"\n{line}',
    **{
        f"ask_first {key}": '[target.x]\nmemory = "x"\n[target.x.ask_first]\n{line}\n'
        + "".join(f"{word} = {WORDS['ask_first'][word]['example']}\n" for word in QUESTION_KEYS if word != key)
        for key in WORDS["ask_first"]
    },
    "batch": '[target.x]\nmemory = "x"\nbatch = {{ {line} }}',
    "batch item_key": '[target.x]\nmemory = "x"\nbatch = {{ results = "reply", {line} }}',
    "batch result_key": '[target.x]\nmemory = "x"\nbatch = {{ results = "reply", item_key = "item", {line} }}',
    "batch counter": '[target.x]\nmemory = "x"\nbatch = {{ as = "x12", {line} }}',
    "target probe_every": '[target.x]\nmemory = "x"\nopen_after = 5\n{line}',
    "target partitions": '[target.x]\nmemory = "x"\norder_by = "{{body.id}}"\n{line}',
    "lookup": '[lookup.x]\ncsv = "products.csv"\nkey = "sku"\n{line}',
    "lookup csv": '[lookup.x]\nkey = "sku"\n{line}',
    "lookup key": '[lookup.x]\ncsv = "products.csv"\n{line}',
    **{
        f"lookup {key}": f'[lookup.x]\nkey = "sku"\n{more}{{line}}'
        for key, more in {
            "sql": 'url = "sqlite:shop.db"\n',
            "url": 'sql = "SELECT 1"\n',
            "password": 'sql = "SELECT 1"\nurl = "sqlite:shop.db"\n',
            "every": 'sql = "SELECT 1"\nurl = "sqlite:shop.db"\n',
            "tls": 'sql = "SELECT 1"\nurl = "postgresql://esb@127.0.0.1:1/shop"\n',
            "time_zone": 'sql = "SELECT 1"\nurl = "sqlite:shop.db"\n',
        }.items()
    },
    "lookup delimiter": '[lookup.x]\ncsv = "apart.csv"\nkey = "sku"\n{line}',
    "decision": "[decision.x]\ncsv = \"terms.csv\"\nwhen = {{ country = 'body.country' }}\n{line}",
    **{f"lookup {key}": '[lookup.x]\ncsv = "book.xlsx"\nkey = "sku"\n{line}' for key in ("sheet", "range")},
    **{
        f"decision {key}": "[decision.x]\ncsv = \"book.xlsx\"\nwhen = {{ sku = 'body.sku' }}\n{line}"
        for key in ("sheet", "range")
    },
    **{
        f"{section} {key}": f'[user.{name}]\nkey_hash = "sha256:{"0" * 64}"\n[{section}.x]\n{options}\n{{line}}'
        for key, name in (("editors", "ann"), ("approvers", "ben"))
        for section, options in (
            ("lookup", 'csv = "products.csv"\nkey = "sku"'),
            ("decision", 'csv = "terms.csv"\nwhen.country = "body.country"'),
        )
    },
    "decision csv": "[decision.x]\nwhen = {{ country = 'body.country' }}\n{line}",
    "decision when": '[decision.x]\ncsv = "terms.csv"\n{line}',
    "decision delimiter": "[decision.x]\ncsv = \"apart.csv\"\nwhen = {{ sku = 'body.sku' }}\n{line}",
    "alert": CHANNELS + '[alert.x]\nnotify = ["ops"]\nerrors = "1%"\nsilent = "1h"\n{line}',
    "alert notify": CHANNELS + "[alert.x]\ndown = true\n{line}",
    **{f"alert {key}": "[alert.x]\nnotify = []\n{line}" for key in ("errors", "silent")},
    "alert targets": "[alert.x]\nnotify = []\ndown = true\n{line}",
    "alert.escalate after": CHANNELS + '[alert.x]\nnotify = []\ndead = 1\nescalate = {{ notify = ["ops"], {line} }}',
    "alert.escalate notify": CHANNELS + '[alert.x]\nnotify = []\ndead = 1\nescalate = {{ after = "1h", {line} }}',
    "notify": '[notify.x]\nsmtp = "smtp://mail"\nfrom = "a@b"\n{line}',
    **{f"notify {key}": "[notify.x]\n{line}" for key in ("webhook", "slack", "pagerduty")},
    **{f"notify {key}": '[notify.x]\nwebhook = "https://x"\n{line}' for key in ("headers", "proxy")},
    "notify smtp": '[notify.x]\nfrom = "a@b"\n{line}',
    "notify from": '[notify.x]\nsmtp = "smtp://mail"\n{line}',
    "notify user": '[notify.x]\nsmtp = "smtp://mail"\nfrom = "a@b"\npassword = "secret:erp"\n{line}',
    "notify password": '[notify.x]\nsmtp = "smtp://mail"\nfrom = "a@b"\nuser = "u"\n{line}',
    "notify url": '[notify.x]\npagerduty = "secret:erp"\n{line}',
    "notify owners": '[defaults]\nowner = "ops@example.org"\n[notify.x]\nwebhook = "https://x"\n{line}',
    "user": f'[user.x]\nkey_hash = "sha256:{"0" * 64}"\n{{line}}',
    "user key_hash": "[user.x]\n{line}",
    "policy": "[policy.x]\n{line}",
    "topic": "[topic.x]\n{line}",
    "template": "[template.x]\nroute = {{}}\n{line}",
    "template route": "[template.x]\n{line}",
    "template target": '[template.x]\nconnection = {{ http = "https://${{host}}" }}\n{line}',
    "lookup templates": '[template.sftp]\ntarget = {{ memory = "${{name}}" }}\n'
    '[lookup.x]\ncsv = "partners.csv"\nkey = "name"\n{line}',
    "template.params": "[template.x]\nroute = {{}}\nparams = {{ folder = {{ {line} }} }}",
    "template.params type": '[template.x]\nroute = {{}}\nparams = {{ folder = {{ default = "1h", {line} }} }}',
    "auth tls": '[auth.x]\njwks = "http://x/k"\nissuer = "i"\naudience = "a"\n{line}',
    "auth jwks": '[auth.x]\nissuer = "i"\naudience = "a"\n{line}',
    "auth issuer": '[auth.x]\njwks = "file:k"\naudience = "a"\n{line}',
    "auth audience": '[auth.x]\njwks = "file:k"\nissuer = "i"\n{line}',
    **{
        f"auth {key}": '[auth.x]\njwks = "file:k"\nissuer = "i"\naudience = "a"\n{line}'
        for key in ("algorithms", "caller_claim", "scope_claim", "ca", "id_tokens")
    },
    **{
        f"auth {key}": '[auth.x]\noauth2 = "https://x/t"\nid = "u"\nprivate_key = "secret:erp"\n{line}'
        for key in ("authorize", "resource", "grant", "algorithm", "key_id", "thumbprint", "claims")
    },
    "auth private_key": '[auth.x]\noauth2 = "https://x/t"\nid = "u"\n{line}',
    **{
        f"auth {key}": '[auth.x]\nlogin = "POST https://x/"\n{line}'
        for key in ("form", "json", "headers", "ok", "send", "lifetime", "refused", "query", "fields")
    },
    "auth body": '[auth.x]\nlogin = "POST https://x/"\nheaders.Content-Type = "text/xml"\n{line}',
    "auth cookies": '[auth.x]\nlogin = "POST https://x/"\nsend.X-Id = "{{body}}"\n{line}',
    "auth auth": '[auth.erp-user]\nbearer = "secret:erp"\n[auth.x]\nlogin = "POST https://x/"\n{line}',
    "auth introspection": '[auth.x]\nid = "u"\nsecret = "secret:erp"\n{line}',
    "auth scopes": '[auth.x]\napi-key = "file:keys"\n{line}',
    "auth ldap": '[auth.x]\nbase = "dc=a"\n{line}',
    "auth base": '[auth.x]\nldap = "ldaps://dc"\n{line}',
    "auth domain": '[auth.x]\nldap = "ldaps://dc"\nbase = "dc=a"\n{line}',
    "auth filter": '[auth.x]\nldap = "ldaps://dc"\nbase = "dc=a"\n{line}',
    "auth distribution_groups": '[auth.x]\nldap = "ldaps://dc"\nbase = "dc=a"\n{line}',
    "auth access_token_issuer": '[auth.x]\noidc = "https://x"\nid = "u"\n{line}',
    "auth oidc": '[auth.x]\nid = "u"\n{line}',
    "auth groups_claim": '[auth.x]\noidc = "https://x"\nid = "u"\n{line}',
    "group": '[auth.corp]\noidc = "https://x"\nid = "u"\n[group.x]\nauth = "corp"\n{line}',
    "group auth": '[auth.corp]\noidc = "https://x"\nid = "u"\n[group.x]\n{line}',
    "auth options": '[auth.x]\nplugin = "badge"\n{line}',
    "auth header": '[auth.x]\nsecret = "secret:erp"\n{line}',
    "auth value": '[auth.x]\nheader = "X-Key"\n{line}',
}
"""Where a line stands; a section's own key may need more beside it."""
MEMBERS = '[target.erp1]\nmemory = "erp1"\n[target.erp2]\nmemory = "erp2"\n'
SHEETS = {
    "products.csv": "sku,name,price\nA-1,Bolt,1.10\n",
    "partners.csv": "name,template\nacme,sftp\n",
    "x.sql.csv": "sku\nA-1\n",
    "terms.csv": "country,total,discount\nDE,>= 100,5\n",
    "apart.csv": "sku;name\nA-1;Bolt\n",
    "holidays.txt": "2026-12-25 Christmas",
}
"""The files of the folder `lookups` that examples name."""
STEPS = {
    "codec.astm": '[{{ read = "astm", {line} }}]',
    "codec.astm newline": '[{{ read = "astm" }}, {{ write = "astm", {line} }}]',
    "codec.avro": '[{{ read = "json" }}, {{ write = "avro", {line} }}]',
    "codec.copybook": '[{{ read = "copybook", layout = "maps/order.cpy", {line} }}]',
    "codec.copybook layout": '[{{ read = "copybook", {line} }}]',
    "codec.csv": '[{{ read = "json" }}, {{ write = "csv", {line} }}]',
    "codec.edifact": '[{{ read = "edifact", {line} }}]',
    "codec.fixed": '[{{ read = "fixed", layout = "maps/stock.toml", {line} }}]',
    "codec.fixed layout": '[{{ read = "fixed", {line} }}]',
    "codec.json": '[{{ read = "json", {line} }}]',
    "codec.hl7": '[{{ read = "hl7", {line} }}]',
    "codec.hl7 newline": '[{{ read = "hl7" }}, {{ write = "hl7", {line} }}]',
    "codec.hl7 file_header": '[{{ read = "hl7" }}, {{ write = "hl7", {line} }}]',
    "codec.form": '[{{ read = "json" }}, {{ write = "form", {line} }}]',
    "codec.jsonl": '[{{ read = "jsonl", {line} }}]',
    "codec.json_schema": '[{{ read = "json" }}, {{ write = "json_schema", {line} }}]',
    "codec.protobuf": '[{{ read = "protobuf", {line} }}]',
    **{
        f"codec.protobuf {key}": '[{{ read = "json" }}, {{ write = "protobuf", {line} }}]'
        for key in ("subject", "register")
    },
    "codec.text": '[{{ read = "json" }}, {{ write = "text", {line} }}]',
    "codec.msgpack": '[{{ read = "json" }}, {{ write = "msgpack", {line} }}]',
    "codec.x12": '[{{ read = "x12", {line} }}]',
    "codec.xlsx": '[{{ read = "xlsx", {line} }}]',
    "codec.xml": '[{{ read = "json" }}, {{ write = "xml", {line} }}]',
    "codec.yaml": '[{{ read = "yaml", {line} }}]',
    "step": '[{{ read = "json", {line} }}, {{ write = "json" }}]',
    "step.write": '[{{ read = "json" }}, {options}]',
    "step.gather whole": '[{{ read = "csv" }}, {{ split = "rows" }}, {{ gather = "split", {line} }}, '
    '{{ write = "json" }}]',
    "step.read": "[{options}]",
    "step.store_body_over": "[{options}]",
    **{f"step.pgp_{verb}": "[{options}]" for verb in ("decrypt", "encrypt", "sign", "verify")},
    **{f"step.cloudevent_{verb}": "[{options}]" for verb in ("read", "write")},
    "step.xslt": "[{options}]",
    "step.map": '[{{ read = "json" }}, {options}, {{ write = "json" }}]',
}


@pytest.fixture(scope="module")
def pages() -> dict[Path, str]:
    return {page: page.read_text() for page in (ROOT / "docs").rglob("*.md") if page.parent.name != "errors"}


@pytest.mark.slow
def test_the_blocks_of_keys_are_fresh() -> None:
    """`make docs` writes them anew."""
    assert [page for page, text in fill_pages(REFERENCE, REGISTRY).items() if page.read_text() != text] == []


def test_each_part_and_each_section_has_exactly_one_block_of_keys(pages: dict[Path, str]) -> None:
    blocks = [name for text in pages.values() for names in BLOCK.findall(text) for name in names.split()]
    assert sorted(blocks) == sorted({*PARTS, *WORDS, "index"} - {"auth"})
    assert WORDS["auth"].keys() == {key for keys_of_kind in LOGIN_KEYS.values() for key in keys_of_kind}


@pytest.mark.parametrize("part", PARTS)
def test_a_part_is_described_once_on_the_page_that_has_its_keys(part: str, pages: dict[Path, str]) -> None:
    kind, _, name = part.partition(".")
    title = f"# {'Format' if kind == 'codec' else kind.capitalize()} `{name}`\n"
    (page,) = (page for page, text in pages.items() for _ in range(text.count(title)))
    assert part in " ".join(BLOCK.findall(pages[page])).split()
    assert page.name != "configuration.md"
    assert f"[`{name}`]({page.relative_to(REFERENCE)}#" in pages[REFERENCE / "configuration.md"]
    if kind != "login":
        index = REFERENCE / {"codec": "formats", "step": "steps"}.get(kind, "adapters") / "README.md"
        links = re.findall(rf"\[`{name}`\]\(([^)#]+)", pages[index])
        assert {(index.parent / link).resolve() for link in links} == {page}


@pytest.mark.parametrize("value", ['"', "\r\n", "\\", ["AR", "CE"], [401]])
def test_a_default_is_shown_as_toml_that_gives_this_value(value: object) -> None:
    assert tomllib.loads(f"key = {format_default(value).strip('`')}") == {"key": value}


def test_the_page_of_the_commands_is_fresh() -> None:
    """`make docs` writes it anew."""
    assert (ROOT / "docs" / "reference" / "commands.md").read_text() == reference.render_page()


def test_every_command_stands_in_one_group_of_its_page_and_every_option_has_its_word() -> None:
    assert sorted(name for names in GROUPS.values() for name in names) == sorted(COMMANDS)
    options = [(name, item) for name, command in reference.list_commands() for item in command.params]
    bare = [(name, item.name) for name, item in options if isinstance(item, click.Option) and not item.help]
    assert bare == []


def test_every_key_of_the_table_has_its_word() -> None:
    for name, kind in SECTIONS.items():
        assert WORDS[name].keys() == describe_keys(kind).keys(), name
    assert WORDS["top"].keys() == {"esb", "include"}
    assert WORDS["route"].keys() == keys.ROUTE
    assert WORDS["case"].keys() == keys.CASE
    assert WORDS["source"].keys() == keys.SOURCE == RESERVED_KEYS["source"] | YIELDING_KEYS["source"]
    assert WORDS["target"].keys() == keys.TARGET == RESERVED_KEYS["target"] | YIELDING_KEYS["target"]
    assert WORDS["step"].keys() == keys.STEP == RESERVED_KEYS["step"]
    assert WORDS["waive"].keys() == describe_keys(Waiver).keys() - {"place"}
    assert WORDS["probe"].keys() == describe_keys(ProbeSpec).keys() - {"place"}
    assert WORDS["test"].keys() == {"name", "route", "given", "answers", "crash", "expect"}


def test_every_option_of_every_component_has_its_word() -> None:
    for (kind, name), component in REGISTRY.components.items():
        told = {name if field == component.main else field for field in describe_keys(component.options)}
        left_out = {"codec_options", *((name,) if kind == "codec" else ())}
        assert WORDS[f"{kind}.{name}"].keys() == told - left_out, (kind, name)


def shown(section: str, key: str, example: str) -> str:
    """A table that has the example at its place."""
    line = f"{key} = {example}" if key != "except" else f'window = "Mon-Fri", except = {example}'
    line = (
        line.replace('", ', '"\n') if section in ("target", "alert") and key not in ("escalate", "ask_first") else line
    )
    kind, _, name = section.partition(".")
    beside, route, after = "", dict(ROUTE), ""
    if section == "route":
        route |= {"template": '"csv-to-http"'} if key == "with" else {}
        route[key] = example
    elif section == "retain":
        route["retain"] = f"{{ {line} }}"
    elif section == "case":
        route["cases"] = f"[{case(key, example)}]"
        route["do"] = '[{ read = "json" }]' if key == "do" else route["do"]  # the example has a write of its own
    elif section == "choice":
        choice = {"slip" if key == "slip" else "from": '"{body.targets}"', "allow": '["erp"]', key: example}
        route["to"] = "{ " + ", ".join(f"{word} = {value}" for word, value in choice.items()) + " }"
    elif section in ("test", "probe"):
        given = {"name": '"x"', "route": '"orders"', "given": "{}", "expect": "{ parts = 0 }"}
        every = {"every": '"5m"'} if section == "probe" else {}
        after = f"[[{section}]]\n" + body({**given, **every, key: example})
    elif section == "source":
        source = {"every": "file", "name": "topic"}.get(key, "http")
        route["from"] = f'{{ {source} = "{"orders" if source == "topic" else "POST /o"}", {line} }}'
        beside = '[defaults]\ndigests = "orders"\n' if key == "sender" else ""
    elif kind in ("step", "codec"):
        route["do"] = STEPS.get(f"{section} {key}", STEPS.get(section, STEPS["step.map"])).format(
            line=line, options=options(kind, name, key, example)
        )
        if (name, key) == ("split", "size"):
            route["to"], beside = '["x"]', '[target.x]\nfile = "out"\nname = "rows.jsonl"\nappend = true'
    elif name and kind == "source":
        route["from"] = options(kind, name, key, example)
    elif name and kind == "target":
        beside = "[target.x]\n" + body(whole(kind, name, key, example))
        beside += MEMBERS if name == "any_of" else ""
    elif kind == "retry":
        beside = f"[retry.x]\n{name} = {{ {line} }}"
    elif section != "top":
        beside = BESIDE.get(f"{section} {key}", BESIDE.get(section, "")).format(line=line)
    top = line if section == "top" and key != "esb" else ""
    own = f"{beside}\n[route.orders]\n{body(route)}{after}"
    return HEAD.format(top=top) + "".join(table for word, table in TABLES.items() if word in own) + own


def case(key: str, example: str) -> str:
    given = {"name": '"x"', "when": "'true'", "to": '["erp"]', key: example}
    left_out = {"otherwise": "when", "drop": "to", "park": "to", "dead": "to", "reply": "to"}.get(key)
    return "{ " + ", ".join(f"{word} = {value}" for word, value in given.items() if word != left_out) + " }"


def body(given: dict[str, str]) -> str:
    return "".join(f"{key} = {value}\n" for key, value in given.items())


SQL_BESIDE = {
    "source": {
        "": ("table", "growing"),
        "query": ("growing",),
        "mark": ("table", "where"),
        "delete": ("table",),
        "export": ("query",),
    },
    "target": {
        "": ("table", "id_column"),
        "replace": ("table",),
        "procedure": (),
        "arguments": ("procedure",),
        "outputs": ("procedure",),
        "return_code": ("procedure",),
        "no_row": ("statement",),
        "statement": (),
        "rows": (),
        "response_column": ("id_table", "id_column"),
    },
}
"""The options that an option of `sql` needs beside it."""


def whole(kind: str, name: str, key: str, example: str) -> dict[str, str]:
    """A component with one option: what else it must have comes from words.toml."""
    component = REGISTRY.components[kind, name]  # type: ignore[index]
    must = [field for field, (_, preset) in describe_keys(component.options).items() if preset == "required"]
    known = WORDS[f"{kind}.{name}"]
    given = {word: known[word]["example"] for word in (name if field == component.main else field for field in must)}
    if name == "sql":
        given |= {word: known[word]["example"] for word in SQL_BESIDE[kind].get(key, SQL_BESIDE[kind][""])}
    if name == "sql" and key == "time_zone":
        given |= {"sql": '"mariadb://esb@db.example.org/shop"'}
    if name == "sql" and key == "return_code":
        given |= {"sql": '"odbc:DSN=erp"'}
    if name == "sql" and key in ("rows", "response_column"):
        given |= {"statement": '"INSERT INTO orders (id) VALUES (:id) RETURNING number"'}
    if name == "template" and key != "file":
        given["text"] = known["text"]["example"]
    if name == "soap" and key == "secrets":
        given["blocks"] = "['<Password/>']"
    if name == "sftp":
        return {**given, **{word: known[word]["example"] for word in ("host_key", "key")}, key: example}
    if name == "pgp_decrypt" and key != "unsigned":
        given["signed_by"] = known["signed_by"]["example"]
    if name == "pgp_encrypt" and key == "passphrase":
        given["sign"] = known["sign"]["example"]
    if name in ("kafka", "ldap", "mqtt", "smb") and key != "extensions":
        given |= {word: known[word]["example"] for word in ("user", "password")}
    if name == "mqtt" and kind == "target":
        given["topic"] = known["topic"]["example"]
    if name in ("eventbridge", "s3", "sqs"):
        login = () if key == "metadata_service" else ("access_key", "secret_key")
        given |= {word: known[word]["example"] for word in ("region", *login)}
        given |= {"after": '"leave"'} if (kind, key) == ("source", "trigger") else {}
        given |= {"deduplication_id": {"sqs": '"a.fifo"', "group": '"a"'}}.get(key, {})
    if name == "stomp":
        is_topic = key in ("topic", "subscription", "client_id")
        beside = ["user", "topic" if is_topic else "queue", "subscription" if is_topic else "reply_to"]
        given |= {word: known[word]["example"] for word in beside if word in known}
    if name == "ldap" and key == "binary":
        given["attributes"] = example
    if name == "read_file" and key != "newest":
        given["name"] = known["name"]["example"]
    if name == "timer":
        given["cron"] = known["cron"]["example"]
    if key in ("shares", "compare"):
        given |= {"by": '"share:{body.id}"', "shares": known["shares"]["example"]}
    if key == "nak":
        given["ack"] = known["ack"]["example"]
    if key == "weights":
        given["by"] = '"weight"'
    if key == "roll":
        given["append"] = known["append"]["example"]
    if name in ("poll", "enrich") and key in ("page", "first", "step", "cursor", "end"):
        given |= {word: known[word]["example"] for word in ("items", "page")}
    if name in ("poll", "enrich") and key in ("next", "next_method"):
        given |= {word: known[word]["example"] for word in ("items", "next")}
    if name == "poll" and key in ("body", "secrets", "period"):
        given["poll"] = '"POST https://x/?from={period.start}"' if key == "period" else '"POST https://x/"'
    if name == "ask":
        given["into"] = known["into"]["example"]
    if name == "loop" and key in ("into", "every", "with", "only_reads", "safe_to_repeat"):
        given |= {"loop": '"erp"', "into": known["into"]["example"]}
    if name == "repair":
        given["set"] = known["set"]["example"]
    if name == "gather":
        given["until"] = known["until"]["example"]
    if name in ("imap", "smtp") and key in ("user", "password"):
        given |= {word: known[word]["example"] for word in ("user", "password")}
    if name == "imap":
        given |= {"starttls": {"imap": '"imap://mail.example.org"'}, "flag": {"after": '"mark"'}}.get(key, {})
    if key in ("cert", "key") and "cert" in known:
        given |= {word: known[word]["example"] for word in ("cert", "key")}
    return {**given, key: example}


def options(kind: str, name: str, key: str, example: str) -> str:
    if not name or kind == "codec":
        return ""
    return "{ " + ", ".join(f"{word} = {value}" for word, value in whole(kind, name, key, example).items()) + " }"


EXAMPLES = [(section, key, word["example"]) for section, known in WORDS.items() for key, word in known.items()]


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    lookups = tmp_path_factory.mktemp("examples") / "lookups"
    lookups.mkdir()
    for name, rows in SHEETS.items():
        (lookups / name).write_text(rows)
    prices = [[], [], [], [None, "sku", "name"], [None, "A-1", "Bolt"]]
    (lookups / "book.xlsx").write_bytes(workbook({"Prices": prices}))
    return lookups.parent


@pytest.mark.slow
@pytest.mark.parametrize(("section", "key", "example"), EXAMPLES, ids=[f"{name} {key}" for name, key, _ in EXAMPLES])
@pytest.mark.soak(ci_step=7)
def test_an_example_of_the_page_is_accepted(section: str, key: str, example: str, folder: Path) -> None:
    text = shown(section, key, example)
    tomllib.loads(text)
    assert example in text
    (folder / "routes.toml").write_text(text)
    _, problems = load_with_problems(folder / "routes.toml", replace(REGISTRY, authenticators={"badge": print}), {})
    assert [str(problem) for problem in problems if problem.severity == "error"] == [], text


@pytest.mark.slow
def test_every_example_fits_the_schema_of_editors() -> None:
    assert [(section, key) for section, key, example in EXAMPLES if not fits(shown(section, key, example))] == []


@pytest.mark.parametrize("key", sorted(REGISTRY.components), ids=lambda key: "-".join(key))
def test_a_component_says_its_name_one_line_and_its_options(key: tuple[str, str]) -> None:
    component = REGISTRY.components[key]  # type: ignore[index]
    assert component.name == key[1]
    assert component.about and "\n" not in component.about
    assert component.main in component.options.__struct_fields__
    assert component.example


def test_the_conformance_kit_knows_every_kind() -> None:
    assert {kind for kind, _ in REGISTRY.components} == {"source", "target", "step", "codec"}


def commands(command, path):
    yield path, command
    for name, child in getattr(command, "commands", {}).items():
        yield from commands(child, f"{path} {name}")


@pytest.mark.parametrize("name", COMMANDS)
def test_a_command_takes_the_parameters_that_it_declares(name):
    for path, command in commands(esb.get_command(click.Context(esb), name), name):
        if command.callback is not None:
            taken = inspect.signature(command.callback).parameters
            given = {parameter.name for parameter in command.params if parameter.expose_value}
            assert given <= set(taken) or any(item.kind is item.VAR_KEYWORD for item in taken.values()), path
