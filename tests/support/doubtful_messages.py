"""A route and a message for each of several doubts."""

from collections.abc import Mapping
from typing import Any

from msgspec import Struct

JSON, XML, WRITE = '{ read = "json" }', '{ read = "xml" }', '{ write = "json" }'
SHAPED = '{ read = "xml", shape = "doc@1" }'
SPLIT = '{ split = "rows" }'
DROP = '{ keep = "body.a > 1", reason = "small" }'
AMOUNTS = "<R><a>6.00</a><b>6.0000</b></R>"
NOTE = "<R><Note>Do <b>not</b></Note></R>"
TOTALS = "sku,n\nA,1\nB,2\nC,4\nTotal,7\n"
_SCHEMA = """<xs:schema xmlns:xs="http://www.w3.org/2001/XMLSchema"{}><xs:element name="R"><xs:complexType><xs:sequence>
<xs:element name="a" type="xs:string"/><xs:element name="b" type="xs:string"/>
</xs:sequence></xs:complexType></xs:element></xs:schema>"""
FILES = {
    "contracts/doc@1.xsd": _SCHEMA.format(""),
    "contracts/named@1.xsd": _SCHEMA.format(' targetNamespace="urn:r"'),
}
_AMQP = 'amqp = "amqp://127.0.0.1:1"'


class Example(Struct, frozen=True):
    """`good` rows of the `body` are sent. The message `before` is right, and lets the others be wrong."""

    steps: list[str]
    body: str
    to: str = 'to = ["out"]'
    more: str = ""
    source: str = 'memory = "r"'
    target: str = 'memory = "out"'
    about: Mapping[str, Any] = {}
    good: int = 0
    before: str = ""
    is_parked: bool = False

    def config(self) -> str:
        return f"""esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
{self.target}
[target.other]
memory = "other"
[route.r]
from = {{ {self.source} }}
do = [{", ".join(self.steps)}]
{self.to}
{self.more}
"""


def _mapped(read: str, expression: str, body: str) -> Example:
    return Example([read, '{ map = "m" }', WRITE], body, more=f"[map.m]\nx = '{expression}'")


UPSERT = 'sql = "sqlite:///shop.db"\ntable = "prices"\nupsert = "sku"'
EXAMPLES = {
    "the `if` of a split": Example([JSON, '{ split = "body.items", if = "body.n == 1" }'], '{"items": [{"n": 1}]}'),
    "a step of a case": Example(
        [JSON], '{"a": 1}', more=f'[[route.r.cases]]\nwhen = "body.a == 1"\ndo = [{DROP}]\nto = ["other"]'
    ),
    "a step drops a delivery": Example([JSON], '{"a": 1}', to=f'to = [{{ target = "out", do = [{DROP}] }}, "out"]'),
    "a step drops the delivery": Example(
        [JSON],
        '{"a": 1}',
        to="""to = { slip = "{'other, out'}", allow = ["other", "out"] }""",
        target=f'memory = "out"\ndo = [{DROP}]',
    ),
    "`<` meets": _mapped(JSON, "string(body.a) < body.b", '{"a": "9.00", "b": "10.00"}'),
    "`order` writes": Example([JSON, '{ write = "xml", order = "named@1" }'], '{"R": {"a": "x", "b": "y"}}'),
    "`==` meets": _mapped(SHAPED, "body.R.a == body.R.b", AMOUNTS),
    "such a string": Example([SHAPED, '{ map = "m" }', '{ write = "xlsx" }'], AMOUNTS, more="[map.m]\nx = 'body.R.a'"),
    "the number 100": _mapped(JSON, 'body.a in {"0100": 1}', '{"a": 100}'),
    "the last line of CSV": Example(['{ read = "csv" }', SPLIT, WRITE], TOTALS, good=3),
    "another line has": Example(['{ read = "csv" }', SPLIT, WRITE], TOTALS + "D,9\n", good=4),
    "with `header = false`": Example(
        ['{ read = "csv", header = false, columns = ["sku", "n"] }', SPLIT, WRITE], "sku,n\nA,1\n", good=1
    ),
    "`timestamp()`": _mapped(JSON, "timestamp(body.a)", '{"a": 2026011510}'),
    "`1.250`": Example(['{ read = "csv", delimiter = ";" }', SPLIT, WRITE], "a;b\nx;1.250\ny;2\n", good=1),
    "CSV in a found form": Example(['{ read = "csv", columns = ["a", "b"] }'], "a;b\nx;1\n"),
    "some rows of CSV": Example(['{ read = "csv" }', SPLIT, WRITE], "a,b,c\nx,1,50,\n" + "y,2,\n" * 3, good=3),
    '`["#text"]`': _mapped(XML, 'body.R.Note["#text"]', NOTE),
    "`==` compares": _mapped(XML, 'body.R.Note == "Do not"', NOTE),
    "a name [has gone]": Example(
        [JSON, '{ map = "m" }', WRITE],
        '{"positions": [{"sku": "A"}]}',
        more="[map.m]\nlines = { each = 'body.lines', map = 'line' }\n[map.line]\nsku = 'item.sku'",
    ),
    "no target of a relay": Example(
        [], "x", source=f'{_AMQP}, queue = "in"', target=f'{_AMQP}\nrouting_key = "out"', about={"reply_to": "me"}
    ),
    "a delivery is sent after": Example(
        ['{ delay = "2s" }'], "x", source=f'{_AMQP}, queue = "in"', about={"expiration": "1000ms"}, is_parked=True
    ),
    "a column with `decimal": Example(
        ['{ read = "csv", delimiter = ";", decimal = ",", types = { b = "decimal" } }', SPLIT, WRITE],
        "a;b\nw;1.125\nx;2\ny;5\nz;9.99\n",
        good=2,
    ),
    "a typed column": Example(
        ['{ read = "csv", types = { b = "date" } }', SPLIT, WRITE],
        "a,b\nx,01.15.2027\ny,01.02.2027\nz,2027-01-03\n",
        good=1,
    ),
    "the typed columns": Example(
        ['{ read = "csv", types = { b = "decimal" } }', SPLIT, WRITE],
        'a,b\nx,1.250\ny,"2,50"\n',
        good=1,
    ),
    "a file overwrites": Example(
        ['{ read = "csv" }', SPLIT, WRITE],
        "sku,n\nA,1\nB,1\n",
        source='file = "in"',
        target=UPSERT,
        good=1,
        before="sku,n\nA,2\n",
        is_parked=True,
    ),
    "CSV without `formula`": Example([JSON, '{ write = "csv" }'], '{"a": "=A1"}'),
    "the key of `by`": Example(
        ['{ read = "csv" }', '{ map = "m", each = "body.rows", by = "item.no" }', WRITE],
        "no,sku\n7,A\n,B\n8,Y\n,Z\n",
        more="[map.m]\nskus = 'group[*].sku'",
    ),
    "the only key": Example(
        ['{ read = "csv" }', SPLIT, WRITE], "sku,n\nA,1\n,2\nB,5\n", target=UPSERT, good=2, is_parked=True
    ),
}
