"""One rule covers each login that would go to another machine without TLS. Nothing here opens a connection."""

import re
from collections.abc import Mapping
from pathlib import Path

import pytest
from esb_plugins.adapters.soap.peers import WSDL
from support.small_configs import HEAD, registry

from esb.admin.changes.findings import require_answers, require_table_answers
from esb.config.lint.homes import with_broker
from esb.config.loader import load
from esb.config.model import Config
from esb.config.with_plugins import load_config_plugins
from esb.errors import ConfigError, Problem
from esb.plugin.registry import Registry
from esb.testing.harness import write_config

OTHER = "a.example.org"
COMMON = """
[secrets]
key = "env:KEY"
[auth.token]
bearer = "secret:key"
[auth.windows]
ntlm = "esb"
password = "secret:key"
[target.out]
memory = "out"
"""
LOGIN = 'user = "esb", password = "secret:key"'
PASSWORD = 'password = "secret:key"'
AWS = 'endpoint = "http://HOST", access_key = "secret:key", secret_key = "secret:key"'
SESSION = f'{AWS}, session_token = "secret:key"'
KAFKA = f'kafka = "HOST:9092", topic = "q", {LOGIN}'
MAIL = 'from = "a@example.org", to = "b@example.org"'
SOAP = 'soap = "contracts/orders.wsdl", operation = "PlaceOrder", login = { user = "u", password = "secret:key" }'
REGISTRY = 'registry = "http://HOST", auth = "token"'
FILES = {"contracts/orders.wsdl": re.sub(r'location="[^"]*"', f'location="http://{OTHER}/"', WSDL)}


def both(name: str, options: str) -> dict[str, str]:
    return {f"source {name}": options, f"target {name}": options}


SENDS_A_LOGIN = {
    **both("ftp", f'ftp = "ftp://esb@HOST/in", {PASSWORD}'),
    **both("s3", f's3 = "s3://shop/in", {SESSION}'),
    **both("sqs", f'sqs = "q", {SESSION}'),
    **both("stomp", f'stomp = "stomp://HOST", queue = "q", {LOGIN}'),
    **both("mqtt", f'mqtt = "mqtt://HOST", topic = "q", client_id = "a", {LOGIN}'),
    "source amqp": f'amqp = "amqp://HOST", queue = "q", {LOGIN}',
    "source eventbridge": f'eventbridge = "q", {SESSION}',
    "source kafka": f'{KAFKA}, group = "g", mechanism = "PLAIN"',
    "source poll": 'poll = "GET http://HOST/", every = "1m", auth = "token"',
    "source sql": 'sql = "postgresql://esb@HOST/db", table = "t", delete = true',
    "target amqp": f'amqp = "amqp://HOST", routing_key = "q", {LOGIN}',
    "target as2": 'as2 = "http://HOST/", us = "A", them = "B", key = "secret:key", certificate = "b.pem", auth = "token"',
    "target eventbridge": f'eventbridge = "default", source = "a", detail_type = "b", {SESSION}',
    "target http": 'http = "PUT http://HOST/", auth = "token"',
    "target kafka": 'kafka = "HOST:9092", topic = "q", auth = "token"',
    "target soap": f'{SOAP}, url = "http://HOST/"',
    "target sql": 'sql = "mariadb://esb@HOST/db", table = "t", upsert = "id"',
    "codec avro": f'read = "avro", framing = "registry", {REGISTRY}',
    "codec json_schema": f'read = "json_schema", {REGISTRY}',
    "codec protobuf": f'read = "protobuf", framing = "registry", {REGISTRY}',
}
EXPOSES_NO_LOGIN = {
    **both("sftp", f'sftp = "sftp://esb@HOST/in", host_key = "SHA256:{"A" * 43}", {PASSWORD}'),
    **both("smb", f'smb = "smb://esb@HOST/share", encrypt = false, {PASSWORD}'),
    "source imap": f'imap = "imap://HOST/INBOX", {LOGIN}',
    "source mllp": 'mllp = "HOST:2575", dial = true',
    "source tcp": 'tcp = "HOST:4001", dial = true, frame = "stx-etx"',
    "target ldap": f'ldap = "ldap://HOST", base = "dc=a", filter = "(cn=a)", {LOGIN}',
    "target mllp": 'mllp = "HOST:2575"',
    "target smtp": f'smtp = "smtp://HOST", {MAIL}, subject = "x", {LOGIN}',
    "target tcp": 'tcp = "HOST:4001", frame = "stx-etx"',
}
CONNECTS_NOWHERE = {
    "source": {"as2", "file", "http", "memory", "serial", "smtp", "soap", "timer", "topic"},
    "target": {"any_of", "counter", "file", "memory", "read_file", "reconcile", "run", "serial"},
}


def section_of(name: str, options: str) -> str:
    """The configuration that uses a component. A further key replaces `$`."""
    if name.startswith("target"):
        return f"[target]\nerp = {{ {options}$ }}\n"
    source, step = (f"{options}$", "") if name.startswith("source") else ('memory = "in"', f"{{ {options}$ }}")
    return f'[route.a]\nfrom = {{ {source} }}\ndo = [{step}]\nto = ["out"]\n'


def target(options: str) -> str:
    return section_of("target", options)


def shared(options: str, use: str) -> str:
    return f"[connection]\nc = {{ {options}$ }}\n{use}"


PROVIDER = 'id = "esb", secret = "secret:key"'
HEADERS = 'headers = { x-key = "secret:key" }'
LOOKUP = 'sql = "SELECT id FROM t", key = "id"'
ASKED = {
    **{name: section_of(name, options) for name, options in SENDS_A_LOGIN.items()},
    "key in a URL": target('http = "PUT http://HOST/?key={secret:key}"'),
    "key in a header": target('http = "PUT http://HOST/", headers = { x-key = "{secret:key}" }'),
    "key without braces": target(f'http = "PUT http://HOST/", {HEADERS}'),
    "login of the caller": target('http = "PUT http://HOST/", pass_headers = ["Authorization"]'),
    "variable port": target('http = "PUT http://HOST:{body.port}/", hosts = ["HOST"], auth = "token"'),
    "proxy": target('http = "PUT https://erp/", proxy = "http://HOST:3128", proxy_login = "secret:key"'),
    "odbc": target(f'sql = "odbc:Driver=x;Server=HOST;UID=esb", table = "t", {PASSWORD}'),
    "lookup": f'[lookup]\nl = {{ url = "postgresql://esb@HOST/db", {LOOKUP}$ }}\n',
    "oauth2": f'[auth]\na = {{ oauth2 = "http://HOST/", {PROVIDER}$ }}\n',
    "login call": '[auth]\na = { login = "POST http://HOST/", json = { password = "secret:key" }$ }\n',
    "introspection": f'[auth]\na = {{ introspection = "http://HOST/", {PROVIDER}$ }}\n',
    "jwks": '[auth]\na = { jwks = "http://HOST/", issuer = "i", audience = "a"$ }\n',
    "oidc": f'[auth]\na = {{ oidc = "http://HOST/", {PROVIDER}$ }}\n',
    "webhook": f'[notify]\nteam = {{ webhook = "http://HOST/", {HEADERS}$ }}\n',
    "pagerduty": '[notify]\nteam = { pagerduty = "secret:key", url = "http://HOST/"$ }\n',
    "tracing": f'[bus]\ntracing = {{ otlp = "http://HOST/", {HEADERS}$ }}\n',
    "connection of a target": shared(f'amqp = "amqp://HOST", {LOGIN}', '[target.erp]\nconnection = "c"\nrouting_key = "q"'),
    "connection with a path": shared('http = "http://HOST", auth = "token"', '[target.erp]\nconnection = "c"\nhttp = "PUT /a"'),
    "connection of a source": shared(
        f'stomp = "stomp://HOST", {LOGIN}', '[route.a]\nfrom = { connection = "c", queue = "q" }\nto = ["out"]'
    ),
    "lookup from MariaDB": f'[lookup]\nl = {{ url = "mariadb://esb@HOST/db", {LOOKUP}$ }}\n',
    "connection of a lookup": shared('sql = "postgresql://esb@HOST/db"', f'[lookup]\nl = {{ connection = "c", {LOOKUP} }}'),
    "connection of a channel": shared(f'http = "http://HOST", {HEADERS}', '[notify.team]\nconnection = "c"'),
    "use of a connection": f'[connection.c]\nmqtt = "mqtt://HOST"\n{target(f'connection = "c", topic = "q", {LOGIN}')}',
    "like": f'[target.a]\nmqtt = "mqtt://HOST"\ntopic = "q"\n{target(f'like = "a", {LOGIN}')}',
}  # fmt: skip
NOT_ASKED = {
    **{name: section_of(name, options) for name, options in EXPOSES_NO_LOGIN.items()},
    "no login": target('http = "PUT http://HOST/"'),
    "text like a secret": target('http = "PUT http://HOST/", headers = { x-id = "arn:secret:shop" }'),
    "ntlm": target('http = "PUT http://HOST/", auth = "windows"'),
    "scram": target(KAFKA),
    "signature": target(f'sqs = "q", {AWS}'),
    "key of as2": target(SENDS_A_LOGIN["target as2"].replace(', auth = "token"', "")),
    "tunnel": target('http = "PUT https://erp/", auth = "token", proxy = "http://HOST:3128"'),
    "login of a proxy with TLS": target('http = "PUT http://HOST/", proxy = "https://proxy", proxy_login = "secret:key"'),
    "starttls": target(EXPOSES_NO_LOGIN["target smtp"] + ", starttls = false"),
    "odbc": target(f'sql = "odbc:DSN=a;Encrypt=yes", table = "t", {PASSWORD}'),
    "odbc of a lookup": f'[lookup]\nl = {{ url = "odbc:DSN=a;Encrypt=yes", {LOOKUP} }}\n',
    "webhook": '[notify.team]\nwebhook = "http://HOST/"\n',
    "mail": f'[notify]\nteam = {{ smtp = "smtp://HOST", from = "a@example.org", {LOGIN} }}\n',
    "directory": f'[auth]\na = {{ ldap = "ldap://HOST", base = "dc=a", {LOGIN} }}\n',
    "broker": '[bus]\nbroker = "amqp://HOST"\n',
}  # fmt: skip


def configure(folder: Path, text: str, plugins: Registry | None = None, files: Mapping[str, str] = FILES) -> Config:
    text = text.replace("HOST", OTHER).replace("$ }", " }")
    return load(write_config(folder, f"{HEAD}{text}\n{COMMON}", files), plugins or registry())


async def asked_of(config: Config, plugins: Registry | None = None) -> list[Problem]:
    """The findings about TLS for which a bus would not start."""
    try:
        await require_answers(config, plugins or registry())
    except ConfigError as error:
        return [problem for problem in error.problems if problem.code == "W615"]
    return []


async def asked(folder: Path, text: str) -> list[Problem]:
    return await asked_of(configure(folder, text))


def list_answers(finding: Problem) -> list[str]:
    return re.findall(r"^  (\S.*?)  +# ", finding.hint, re.MULTILINE)


def test_each_shipped_component_has_its_row() -> None:
    components = registry().components
    connecting = {" ".join(key) for key, component in components.items() if component.calls is not None}
    assert connecting == SENDS_A_LOGIN.keys() | EXPOSES_NO_LOGIN.keys()
    for kind, names in CONNECTS_NOWHERE.items():
        assert {name for name in registry().names(kind) if f"{kind} {name}" not in connecting} == names


@pytest.mark.slow
@pytest.mark.parametrize("name", ASKED)
async def test_a_login_to_another_machine_blocks_until_any_answer_is_pasted(name: str, tmp_path: Path) -> None:
    text = ASKED[name]
    [finding] = await asked(tmp_path, text)
    answers = list_answers(finding)
    assert answers[-1] == "tls = false"
    assert len(answers) > 1 or name == "odbc"
    for answer in answers:
        is_scheme = answer.endswith("://")
        pasted = text.replace(f"{answer[:-4]}://", answer) if is_scheme else text.replace("$", f", {answer}")
        assert await asked(tmp_path, pasted) == [], answer
    assert await asked(tmp_path, text.replace("HOST", "127.0.0.1")) == []


@pytest.mark.slow
@pytest.mark.parametrize("name", NOT_ASKED)
async def test_no_line_is_needed_where_no_login_can_be_read(name: str, tmp_path: Path) -> None:
    assert await asked(tmp_path, NOT_ASKED[name]) == []


async def test_the_answer_also_takes_back_inherited_certificates(tmp_path: Path) -> None:
    lender = '[target.a]\nmqtt = "mqtts://b"\ntopic = "q"\ntls = { ca = "ca.pem" }\n'
    config = configure(tmp_path, lender + target(f'like = "a", mqtt = "mqtt://HOST", {LOGIN}, tls = false'))
    assert config.targets["erp"].options.tls is None
    assert await asked_of(config) == []


@pytest.mark.parametrize(
    ("address", "is_asked"),
    [
        ('http = "POST http://b.example.org/a"', True),
        ('connection = "other"', True),
        ('http = "POST http://b.example.org/a", tls = false', False),
        ('connection = "other", tls = false', False),
        ('http = "PUT http://HOST:8080/b"', False),
        ('about = "the same address"', False),
    ],
)
async def test_like_passes_the_answer_on_only_for_the_same_host(address: str, is_asked: bool, tmp_path: Path) -> None:
    lender = '[target.a]\nhttp = "POST http://HOST/a"\nauth = "token"\ntls = false\n'
    connection = '[connection.other]\nhttp = "POST http://b.example.org"\n'
    findings = await asked(tmp_path, lender + connection + target(f'like = "a", {address}'))
    assert [list_answers(finding)[-1] for finding in findings] == (["tls = false"] if is_asked else [])


async def test_the_address_in_a_wsdl_counts(tmp_path: Path) -> None:
    [finding] = await asked(tmp_path, target(SOAP))
    assert list_answers(finding) == ["tls = false"]


async def test_the_broker_of_a_cluster_is_asked_for_also_if_the_command_line_names_it(tmp_path: Path) -> None:
    bus = '[bus]\nhomes = true\nbroker_password = "secret:key"\n'
    plain = f"amqp://localhost,{OTHER}/plant"
    [finding] = await asked(tmp_path, f'{bus}broker = "{plain}"')
    assert list_answers(finding) == ["amqps://", "broker_tls = false"]
    assert await asked(tmp_path, f'{bus}broker = "{plain}"\nbroker_tls = false') == []
    assert await asked(tmp_path, f'{bus}broker = "amqps://HOST"') == []
    for address, text in ((plain, bus), (f"amqp://esb:word@{OTHER}", "")):
        [finding] = await asked_of(with_broker(address, configure(tmp_path, text)))
        assert list_answers(finding) == ["amqps://", "broker_tls = false"]


@pytest.mark.parametrize("name", ["target http", "oauth2", "webhook", "tracing"])
def test_tls_cannot_be_true_where_only_the_address_turns_it_on(name: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="tls"):
        configure(tmp_path, ASKED[name].replace("$", ", tls = true"))


@pytest.mark.parametrize(
    ("code", "name", "place"),
    [
        ("W615", "target http", "target.erp"),
        ("W842", "target sql", "target.erp"),
        ("W910", "source kafka", "route.a"),
        ("W610", "jwks", "auth.a"),
    ],
)
async def test_a_waiver_of_an_earlier_release_still_answers(code: str, name: str, place: str, tmp_path: Path) -> None:
    waiver = f'[[waive]]\ncode = "{code}"\nat = "{place}"\nreason = "a tunnel"\nuntil = 2099-12-31\n'
    assert await asked(tmp_path, ASKED[name] + waiver) == []


async def test_the_edit_of_a_table_cannot_send_a_login_to_another_machine(tmp_path: Path) -> None:
    text = (
        '[lookup.partners]\ncsv = "partners.csv"\nkey = "name"\ntemplates = ["api"]\n'
        '[template.api.target]\nsql = "postgresql://esb@${host}/db"\ntable = "t"\nupsert = "id"\n'
    )

    def with_host(host: str) -> Config:
        return configure(
            tmp_path / host, text, files={"lookups/partners.csv": f"name,template,host\nacme,api,{host}\n"}
        )

    local, remote = with_host("localhost"), with_host(OTHER)
    with pytest.raises(ConfigError, match="W615"):
        await require_table_answers(remote, local, registry())
    await require_table_answers(remote, remote, registry())


async def test_the_edit_of_a_table_is_refused_for_a_finding_that_needs_a_contract(tmp_path: Path) -> None:
    text = (
        '[lookup.partners]\ncsv = "partners.csv"\nkey = "name"\ntemplates = ["api"]\n'
        '[template.api.target]\nhttp = "PUT http://${host}/{message.id}"\n'
        '[route.a]\nfrom = { memory = "a" }\ndo = [{ read = "json" }, { check = "order@1" }]\nto = ["acme"]\n'
    )
    contract = {"contracts/order@1.json": '{"properties": {"iban": {"type": "string", "x-class": "pii"}}}'}

    def with_host(host: str) -> Config:
        table = {"lookups/partners.csv": f"name,template,host\nacme,api,{host}\n"}
        return configure(tmp_path / host, text, files=table | contract)

    local, remote = with_host("localhost"), with_host(OTHER)
    with pytest.raises(ConfigError, match="W680"):
        await require_answers(remote, registry())
    with pytest.raises(ConfigError, match="W680"):
        await require_table_answers(remote, local, registry())
    await require_table_answers(remote, remote, registry())


PLUGIN = """
import esb, msgspec

class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    url: str
    password: esb.Secret

@esb.hook
def esb_targets():
    return [esb.Component(kind="target", name="box", about="A box", options=Options, main="url", example="",
                          open=lambda options, context: None, calls=CALLS)]
"""


@pytest.mark.parametrize(
    ("calls", "scheme"), [("lambda options, context: [esb.Remote.of_url(options.url)]", "redis"), ("None", "http")]
)
async def test_a_plugin_gets_the_rule_and_its_answer_without_an_option(calls: str, scheme: str, tmp_path: Path) -> None:
    text = '[bus]\nplugins = "plugins"\n' + target(f'box = "{scheme}://HOST", {PASSWORD}')
    files = {"plugins/box.py": PLUGIN.replace("CALLS", calls)}
    plugins = load_config_plugins(write_config(tmp_path, HEAD + text.replace("$", ""), files))
    variants = (text, text.replace("$", ", tls = false"), text.replace("://", "s://"))
    assert [len(await asked_of(configure(tmp_path, item, plugins), plugins)) for item in variants] == [1, 0, 0]
