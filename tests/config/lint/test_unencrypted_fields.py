"""`esb check` warns where a classified field goes to a target without TLS. Nothing here opens a connection."""

import asyncio
from datetime import date
from pathlib import Path

import pytest
from esb_plugins.adapters.soap.peers import WSDL

from esb.admin.changes.trial_components import open_components
from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

REGISTRY = load_plugins()
HEAD = 'esb = 2\n[defaults]\nowner = "a@example.org"\n[secrets]\nfield-key = "env:KEY"\n'
PLAIN = 'http = "POST http://erp.example.org/"'
FILES = {
    "contracts/pay@1.json": """{"properties": {"id": {}, "iban": {"x-class": "pii"},
        "lines": {"items": {"properties": {"sku": {}, "owner": {"x-class": "phi"}}}}}}""",
    "contracts/out@1.toml": '[field]\nid = { type = "text" }\naccount = { type = "text", class = "pci" }\n',
    "contracts/adt@1.toml": '[field]\n"PID.patient_name" = { class = "phi" }\n',
    "contracts/orders.wsdl": WSDL.replace("127.0.0.1:9", "a.example.org"),
}
MAPS = """
[map.id]
id = 'body.id'
[map.renamed]
account = 'body.iban'
[map.skus]
items = { each = 'body.lines', map = "sku" }
[map.owners]
items = { each = 'body.lines', map = "owner" }
[map.sku]
sku = 'item.sku'
[map.owner]
who = 'item.owner'
"""
CHECKED = '{ read = "json" }, { check = "pay@1" }'
IBAN, OWNER = "body.iban (pii)", "body.lines.owner (phi)"
BOTH = f"{IBAN}, {OWNER}"
ALL = '["body.iban", "body.lines[*].owner"]'
WRITE = '{ write = "json" }'


def warned(folder: Path, steps: str = CHECKED, target: str = PLAIN, to: str = '"erp"', more: str = "") -> list[str]:
    """The fields of each warning."""
    route = f'[route.a]\nfrom = {{ memory = "a" }}\ndo = [{steps}]\nto = [{to}]\n'
    config = load(write_config(folder, f"{HEAD}{MAPS}[target.erp]\n{target}\n{route}{more}", FILES), REGISTRY)
    problems = asyncio.run(open_components(config, REGISTRY, date(2026, 1, 1)))
    assert [problem for problem in problems if problem.severity == "error"] == []
    return [item.message.split(" gets ")[1].removesuffix(" without TLS") for item in problems if item.code == "W680"]


@pytest.mark.slow
def test_a_field_is_followed_at_once_through_many_maps_that_each_use_the_next_twice(tmp_path: Path) -> None:
    uses = "a = {{ each = '{0}', map = 'n{1}' }}\nb = {{ each = '{0}', map = 'n{1}' }}\n"
    maps = "".join(f"[map.n{at}]\n{uses.format('[item]' if at else 'body.lines', at + 1)}" for at in range(40))
    [fields] = warned(tmp_path, f'{CHECKED}, {{ map = "n0" }}, {WRITE}', more=f"{maps}[map.n40]\nwho = 'item.owner'")
    assert OWNER in fields


LOGIN = '\npassword = "secret:field-key"'
AWS = '\naccess_key = "secret:field-key"\nsecret_key = "secret:field-key"\nendpoint = "http%s://a.example.org"'
SOAP = 'soap = "contracts/orders.wsdl"\noperation = "PlaceOrder"'
MAIL = 'smtp = "smtp://a.example.org"\nfrom = "a@example.org"\nto = "b@example.org"\nsubject = "x"'
BY_SCHEME = {
    "http": 'http = "POST http%s://a.example.org/"',
    "soap": SOAP + '\nurl = "http%s://a.example.org/"',
    "amqp": 'amqp = "amqp%s://a.example.org"\nrouting_key = "q"',
    "mqtt": 'mqtt = "mqtt%s://a.example.org"\ntopic = "q"',
    "stomp": 'stomp = "stomp%s://a.example.org"\nqueue = "q"',
    "ftp": 'ftp = "ftp%s://u@a.example.org/in"' + LOGIN,
    "s3": 's3 = "s3://shop/in"' + AWS,
    "sqs": 'sqs = "q"' + AWS,
    "eventbridge": 'eventbridge = "default"\nsource = "a"\ndetail_type = "b"' + AWS,
}
BY_OPTION = {
    "kafka": 'kafka = "a.example.org:9092"\ntopic = "q"',
    "mllp": 'mllp = "a.example.org:2575"\norder_by = "all"',
    "tcp": 'tcp = "a.example.org:4001"\nframe = "stx-etx"',
    "sql": 'sql = "postgresql://u@a.example.org/db"\ntable = "t"',
}
SMB = 'smb = "smb://u@a.example.org/share"' + LOGIN
TARGETS = {
    **{name: (text % "", text % "s") for name, text in BY_SCHEME.items()},
    **{name: (text, text + "\ntls = {}") for name, text in BY_OPTION.items()},
    "smtp": (PLAIN, MAIL),
    "trusted network": (PLAIN, PLAIN + "\ntls = false"),
    "trusted mail server": (PLAIN, MAIL + "\nstarttls = false"),
    "this machine": (PLAIN, PLAIN.replace("erp.example.org", "localhost")),
    "smb": (SMB + "\nencrypt = false", SMB),
    "odbc": ('sql = "odbc:DSN=a"\ntable = "t"', 'sql = "odbc:DSN=a;Encrypt=yes"\ntable = "t"'),
    "sftp": (PLAIN, f'sftp = "sftp://u@a.example.org/in"\nhost_key = "SHA256:{"A" * 43}"' + LOGIN),
    "wsdl": (SOAP, 'file = "out"'),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", TARGETS)
def test_each_kind_of_target_warns_without_tls_and_not_with_it(tmp_path: Path, kind: str) -> None:
    assert [warned(tmp_path, target=target) for target in TARGETS[kind]] == [[BOTH], []]


def test_every_shipped_target_declares_its_hosts_or_has_none() -> None:
    silent = {name for name in REGISTRY.names("target") if REGISTRY.components["target", name].calls is None}
    assert silent == {"any_of", "counter", "file", "memory", "read_file", "reconcile", "run", "serial"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        *((f"{{ {step} = {ALL} }}", "") for step in ("tokenize", "encrypt", "hash", "remove")),
        ('{ tokenize = ["body.iban"] }', OWNER),
        ('{ remove = ["body.lines"] }', IBAN),
        ('{ hash = ["body.iban", "body.lines[0].owner"] }', OWNER),
        (f"{{ hash = {ALL}, if = 'body.id == 1' }}", BOTH),
        (f'{{ hash = {ALL}, bad = "note" }}', ""),
        (f'{{ remove = {ALL}, bad = "note" }}', BOTH),
        (f'{{ encrypt = {ALL} }}, {{ check = "pay@1" }}', ""),
        (f'{{ encrypt = {ALL} }}, {{ decrypt = ["body.iban"] }}', "body.iban (decrypted)"),
        (f"{{ set = {{ 'body.copy' = 'body.iban + \"x\"' }} }}, {{ remove = {ALL} }}", IBAN),
        (f"{{ set = {{ 'header.x-a' = 'body.iban' }} }}, {{ remove = {ALL} }}", IBAN),
        (f"{{ set = {{ 'local.a' = 'body.iban' }} }}, {{ remove = {ALL} }}", ""),
        (f"{{ remove = {ALL} }}, {{ set = {{ 'body.a' = 'string(raw)' }} }}", OWNER),
        ('{ map = "id" }', ""),
        ('{ map = "renamed" }', IBAN),
        ('{ map = "renamed" }, { hash = ["body.account"] }', ""),
        ('{ hash = ["body.iban"] }, { map = "renamed" }, { check = "out@1" }', ""),
        ('{ map = "id" }, { check = "out@1" }', ""),
        ('{ map = "skus" }', ""),
        ('{ map = "owners" }', OWNER),
        ('{ split = "body.lines" }', OWNER),
        ('{ split = "body.lines" }, { hash = ["body.owner"] }', ""),
        (f'{WRITE}, {{ run = ["/bin/cat"] }}, {{ read = "json" }}', BOTH),
        (f'{{ tap = "erp" }}, {{ remove = {ALL} }}', BOTH),
        (f'{{ tap = "erp", mask = true }}, {{ remove = {ALL} }}', ""),
        (f'{{ enrich = "erp", with = "{{body.id}}", into = "body.x" }}, {{ remove = {ALL} }}', ""),
        (f'{{ enrich = "erp", with = "{{body.iban}}", into = "body.x" }}, {{ remove = {ALL} }}', IBAN),
    ],
)
def test_a_field_is_followed_through_the_steps(tmp_path: Path, steps: str, expected: str) -> None:
    assert warned(tmp_path, f"{CHECKED}, {steps}, {WRITE}") == ([expected] if expected else [])


def test_a_route_without_classified_fields_has_no_warning(tmp_path: Path) -> None:
    assert warned(tmp_path, '{ read = "json" }') == []


def test_the_steps_and_the_contract_of_a_target_count(tmp_path: Path) -> None:
    assert warned(tmp_path, target=f"{PLAIN}\ndo = [{{ hash = {ALL} }}, {WRITE}]") == []
    assert warned(tmp_path, '{ read = "json" }', f'{PLAIN}\naccepts = "out@1"') == ["body.account (pci)"]


def test_a_variable_in_the_address_counts(tmp_path: Path) -> None:
    steps = f"{CHECKED}, {{ set = {{ 'local.a' = 'body.iban' }} }}, {{ remove = {ALL} }}, {WRITE}"
    assert warned(tmp_path, steps, 'http = "POST http://erp.example.org/{local.a}"') == [IBAN]


@pytest.mark.parametrize(
    ("to", "more"),
    [
        ('"route:b"', '[route.b]\nfrom = { route = true }\nto = ["erp"]'),
        ('"topic:pay.new"', '[route.b]\nfrom = { topic = "pay.*" }\nto = ["erp"]'),
        ('"group"', '[target.group]\nany_of = ["safe", "erp"]\n[target.safe]\nhttp = "POST https://a.example.org/"'),
    ],
)
def test_a_field_is_followed_through_routes_topics_and_groups(tmp_path: Path, to: str, more: str) -> None:
    assert warned(tmp_path, to=to, more=more) == [BOTH]


def test_the_contract_of_a_topic_counts_for_its_subscribers(tmp_path: Path) -> None:
    more = '[topic.pay]\ncontract = "pay@1"\n[route.b]\nfrom = { topic = "pay" }\nto = ["erp"]'
    assert warned(tmp_path, '{ read = "json" }', to='"topic:pay"', more=more) == [BOTH]


def test_the_name_and_the_number_of_an_hl7_field_are_the_same_field(tmp_path: Path) -> None:
    checked = '{ read = "hl7" }, { check = "adt@1" }'
    assert warned(tmp_path, checked) == ['body.PID["5"] (phi)']
    assert warned(tmp_path, checked + ', { encrypt = ["body.PID-5"] }, { write = "hl7" }') == []


def test_the_copy_of_a_dead_letter_is_followed(tmp_path: Path) -> None:
    assert warned(tmp_path, target='file = "out"\ndead_letters = "failed"', more=f"[target.failed]\n{PLAIN}") == [BOTH]


@pytest.mark.parametrize("original", ["true", "false"])
def test_the_original_of_a_dead_letter_has_its_removed_fields(tmp_path: Path, original: str) -> None:
    target = f'file = "out"\ndead_letters = {{ to = "failed", original = {original} }}'
    steps = CHECKED + ', { remove = ["body.iban"] }'
    found = warned(tmp_path, steps, target=target, more=f"[target.failed]\n{PLAIN}")
    assert (found == [BOTH]) == (original == "true")


def test_a_variable_keeps_its_class_in_the_route_of_the_response(tmp_path: Path) -> None:
    steps = CHECKED + ', { set = { "local.iban" = "body.iban" } }'
    more = '[target.bank]\nhttp = "POST https://bank.example.org/"\n[route.b]\nfrom = { route = true }\nto = ["erp"]'
    to = '{ target = "bank", response = "route:b" }'
    assert warned(tmp_path, steps, to=to, more=more) == []
    assert warned(tmp_path, steps, 'http = "POST http://erp.example.org/{local.iban}"', to=to, more=more) == [IBAN]
