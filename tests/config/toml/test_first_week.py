"""The mistakes of a first week get a hint that names their cure, or says that esb has none."""

import pytest
from support.small_configs import BEGIN, lint_messages

API = 'http = "POST https://erp.example.org/orders"\nid_header = "Idempotency-Key"\n'
BUCKET = 's3 = "s3://archive/in"\n'


def draft(
    *, source: str = 'file = "in"', step: str = "", route: str = "", to: str = '["out"]', target: str = API
) -> str:
    steps = f'{{ read = "json" }}, {{ {step} }}, {{ write = "json" }}' if step else ""
    return f"[route.r]\nfrom = {{ {source} }}\ndo = [{steps}]\nto = {to}\n{route}\n[target.out]\n{target}\n"


MISTAKES = [
    (draft(target=API + 'rate = "5/s"'), 'did you mean "limit"?'),
    (draft(target=API + 'delay = "1d"'), 'do = [{ delay = "1h" }]'),
    (draft(target=API + "verify = false"), "cannot be turned off"),
    (draft(target=API + "insecure = true"), 'ca = "tls/ca.pem"'),
    (draft(target=API + "zzz = 1"), "esb docs http has all keys"),
    (draft(target=BUCKET + 'user = "a"'), 'did you mean "access_key"?'),
    (draft(target=BUCKET + 'password = "a"'), 'did you mean "secret_key"?'),
    (draft(target='type = "kafka"\ntopic = "orders"'), 'write kafka = ... in place of type = "kafka"'),
    (draft(target='postgres = "db.example.org"\ntable = "orders"'), "write sql = ..."),
    (draft(target='email = "ops@example.org"'), "write smtp = ..."),
    (draft(target='mongodb = "db.example.org"'), "sftp, smb"),
    (draft(target='sql = "oracle://esb@db.example.org/erp"\ntable = "t"'), "For SQL Server, Oracle"),
    (draft(target='http = "POST https://${HOST}/orders"'), "esb docs environments"),
    (draft(source='email = "mail.example.org"'), "write imap = ..."),
    (draft(source='jms = "mq.example.org", queue = "orders"'), "esb docs choose-a-broker"),
    (draft(route="enabled = false"), 'off = "'),
    (draft(to='{ file = "out" }'), "[target.NAME]"),
    (draft(step='javascript = "order.js"'), '{ python = "module:function" }'),
    (draft(step='jq = ".order"'), "[map.NAME]"),
    (draft(step='write = "parquet"'), "esb plugin new parquet --kind codec"),
    (draft(step="keep = '$.total > 1', reason = 'small'"), "write body in place of $"),
    (draft(target=API + 'username = "a"'), "[auth.NAME]"),
    (draft(target=API + 'content_type = "text/xml"'), 'did you mean "headers"?'),
    (draft(target=API + "port = 8443"), "HOST:PORT"),
    (draft(target='file = "out"\noverwrite = true'), 'did you mean "exists"?'),
    (draft(target='slack = "secret:chat"'), "write http = ..."),
    (draft(source='file = "in", delete = true'), 'did you mean "after"?'),
    (draft(route="priority = 1"), "esb has no priorities"),
    (draft(route='description = "orders"'), 'about = "'),
    (draft(step='foreach = "body.items"'), '{ split = "body.items" }'),
    (draft(step='aggregate = "body.id"'), "the step gather"),
    (draft(step='convert = "xml"'), '{ write = "json" }'),
    (draft(step='rename = { a = "b" }'), "to rename a field"),
    (draft(step='sort = "body.id"'), "sortBy(x, x.id)"),
    (draft(step="gzip = true"), 'compression = "gzip"'),
    (draft(step='write = "excel"'), 'write "xlsx"'),
    (draft(step="set = { 'body.at' = 'now()' }"), "write now without parentheses"),
    (draft(step="set = { 'body.home' = 'env(\"HOME\")' }"), "under [var]"),
    (draft(step="set = { 'body.a' = 'body.a ?? 0' }"), "write default(x, 0)"),
    ('[auth.shop]\nhmac = "secret:hook"\nheader = "X-Signature"\n' + draft(), "verify = { hmac ="),
]


@pytest.mark.parametrize(("text", "cure"), MISTAKES, ids=[cure for _, cure in MISTAKES])
def test_a_mistake_names_its_cure(text: str, cure: str) -> None:
    messages = lint_messages(BEGIN + text)
    assert any(cure in message for message in messages), messages
