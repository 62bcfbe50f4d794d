"""The hint of a held message works when it is pasted: provoke the hold, paste the offered lines, and the message flows."""

import re

import pytest
from msgspec import Struct
from msgspec.structs import replace
from support.conversion_calls import CALLS
from support.doubtful_messages import DROP, EXAMPLES, FILES, JSON, WRITE, XML, Example

from esb.errors import ExpressionError
from esb.expressions import Environment
from esb.message.doubt_names import DOUBTS, name_doubt
from esb.message.trees.item_scope import BodyScope
from esb.testing.harness import open_harness
from tests.support.maps import compiled

HELD = """SELECT reason FROM message WHERE state IN ('quarantined', 'unmatched', 'dead')
UNION ALL SELECT error FROM delivery WHERE state IN ('parked', 'dead')"""
TABLES = {
    "field.key": "a-key-that-only-the-tests-ever-use-",
    "lookups/units.csv": "code,name\nMW,megawatt\n1.1,first\n0100,ring\n",
    "lookups/keys.csv": "key,to\nMW,out\n",
    "lookups/rules.csv": "unit,kg,to\nMW,< 30,out\n,,other\n",
    "lookups/zips.csv": "zip,to\n(starts with) 01,out\n,other\n",
}
UNITS = '[lookup.units]\ncsv = "units.csv"\nkey = "code"\n'
RULES = """cases = { table = "rules.csv", when = { unit = 'body.unit', kg = 'body.kg' } }"""
KEYS = """cases = { table = "keys.csv", on = 'body.unit', otherwise = { to = ["other"] } }"""


class Paste(Struct, frozen=True):
    """The reason for the `example` has each of the `lines`. It takes the place of its key, or of the `{}` in its key."""

    example: Example
    lines: dict[str, str]
    names: str = ""
    """The table that the reason must name, or the words of its advice."""
    edits: dict[str, str] = {}
    """The changes that these words ask for."""

    def apply(self, config: str) -> str:
        for old, line in self.lines.items():
            assert old.replace("{}", "") in config
            addition = f", {line}" if old.startswith(("read", "write", "delimiter", "{")) else f"\n{line}"
            config = config.replace(old.replace("{}", ""), old.replace("{}", addition) if "{}" in old else line)
        for old, new in self.edits.items():
            assert old in config
            config = config.replace(old, new)
        return config


def mapped(body: str, read: str = JSON, more: str = "", **fields: str) -> Example:
    lines = "".join(f"{name} = '{text}'\n" for name, text in fields.items())
    return Example([read, '{ map = "m" }', WRITE], body, more=f"[map.m]\n{lines}{more}")


def stepped(step: str, body: str, more: str = "") -> Example:
    return Example([JSON, step, WRITE], body, more=more)


def kept(condition: str, body: str) -> Example:
    return stepped(f"{{ keep = '{condition}', reason = 'other' }}", body)


def routed(cases: str, body: str) -> Example:
    return Example([JSON], body, to=cases)


def followed(example: Example, words: str, edits: dict[str, str]) -> Paste:
    return Paste(example, {}, words, edits)


def in_read(name: str, line: str, read: str = '"csv"') -> Paste:
    return Paste(EXAMPLES[name], {f"read = {read}{{}}": line})


async def send(example: Example, config: str) -> list[str]:
    """Returns the reasons of all that is held."""
    files = {**FILES, **{name: text for name, text in TABLES.items() if name.removeprefix("lookups/") in config}}
    async with open_harness(config, files=files) as harness:
        await harness.send("r", example.body, about=example.about)
        await harness.advance(3)
        return await harness.bus.store.query(lambda db: [reason for (reason,) in db.execute(HELD)])


async def try_paste(paste: Paste) -> str:
    """Checks that the lines are offered and cure the hold, and returns its reason."""
    config = paste.example.config()
    reason = " ".join(await send(paste.example, config))
    others = re.findall(r"write (\w+)\(.*the same for ([\w.]*\w)", reason)
    offered = [reason, *(f"{function}({field})" for function, field in others)]
    assert [line for line in (*paste.lines.values(), paste.names) if line not in " ".join(offered)] == [], reason
    assert not re.search(
        r"(?<!\.map)(?<!\.sortBy)(?<!x, decimal)(?<!x, string)\(x[,)]|\.\.\.|FIELD|COLUMN|PATH", reason
    )
    assert await send(paste.example, paste.apply(config)) == []
    return reason


ADT = "MSH|^~\\&|A|B|C|D|20270101||ADT^A01|1|P|2.5\rPID|1||A~B\r"
HL7 = '{ read = "hl7" }'
NAMED_READ = '{ read = "csv", columns = ["sku", "name", "n"] }'
TITLED = "Stock list\nsku,name,n\nA1,x,1\nBerlin,,\nB2,y,2\nC3,z,4\n"
TEXT_FIRST = f"""{{ set = {{ "header.note" = 'xpath("string(//Note)")' }} }}, {XML}"""
COPY = "[map.m]\nN.P = 'body.R.P'"
MIXED = Example([XML, '{ map = "m" }', '{ write = "xml" }'], "<R><P><h>1</h><l>2</l><h>3</h></P></R>", more=COPY)
GATHER = '{ gather = "{body.order}", until = { count = "{body.lines}", idle = "1s" } }'
DATA = "the data is wrong, and is corrected or released"
PARTNER = "the partner has answered wrongly; its test with a server has the cure"
CURES: dict[str, list[Paste] | str] = {
    "absent-name": [
        Paste(
            kept("body.a == 1 || body.b.c > 2 || body.rush", '{"n": 1}'),
            {
                "body.a": "default(body.a, null)",
                "body.b.c": "default(body.b.c, 0)",
                "body.rush": "default(body.rush, false)",
            },
        ),
        Paste(EXAMPLES["a name [has gone]"], {"body.lines": "default(body.lines, [])"}),
    ],
    "csv-form": [in_read("CSV in a found form", 'delimiter = ";"')],
    "cut-fraction": [Paste(mapped('{"n": 1.5}', x="int(body.n)"), {"int(body.n)": "round(body.n)"})],
    "cut-off-file": [
        Paste(
            Example([HL7, '{ split = "body.messages" }', WRITE], f"BHS|^~\\&|A\r{ADT}"),
            {'read = "hl7"{}': 'tolerate = ["count"]'},
        )
    ],
    "date-as-seconds": [Paste(EXAMPLES["`timestamp()`"], {"timestamp(body.a)": 'date(string(body.a), "%Y%m%d%H")'})],
    "day-or-month": [
        Paste(
            replace(EXAMPLES["a typed column"], body="a,b\nx,01.15.2027\ny,01.02.2027\n"),
            {'read = "csv"{}': 'dates = "%m.%d.%Y"'},
        )
    ],
    "decimal-mark": [
        in_read("`1.250`", 'decimal = "."'),
        Paste(
            EXAMPLES["`1.250`"], {'read = "csv"{}': 'decimal = ","', 'delimiter = ";"{}': 'types = { b = "decimal" }'}
        ),
        in_read("the typed columns", 'decimal = ","'),
    ],
    "dropped-for-others": [
        followed(
            EXAMPLES["a step of a case"],
            "move it into a `do` beside that `target` in `to`",
            {f'do = [{DROP}]\nto = ["other"]': f'to = [{{ target = "other", do = [{DROP}] }}]'},
        )
    ],
    "empty-key": [Paste(EXAMPLES["the key of `by`"], {"item.no": "default(item.no, '')"})],
    "empty-list": "whether all rows may change is decided by a release or a waiver",
    "empty-value": [
        Paste(kept("body.n < 5", '{"n": ""}'), {"body.n": "default(body.n, 0)"}),
        Paste(kept("body.a - body.b < 5", '{"a": 1, "b": null}'), {"body.b": "default(body.b, 0)"}),
    ],
    "expired": [
        Paste(EXAMPLES["a delivery is sent after"], {'{ delay = "2s" }{}': '{ expire = "{source.expiration}" }'})
    ],
    "formula": [Paste(EXAMPLES["CSV without `formula`"], {'write = "csv"{}': 'formula = "quote"'})],
    "header-row": [Paste(EXAMPLES["with `header = false`"], {"header = false": "header = true"})],
    "incomplete-group": [
        Paste(stepped(GATHER, '{"order": "A", "lines": 2}'), {'{ gather = "{body.order}"{}': "whole = false"})
    ],
    "key-case": [
        Paste(routed(RULES, '{"unit": "mW", "kg": 1}'), {"body.unit": "upper(body.unit)"}, "rules.csv"),
        Paste(routed(KEYS, '{"unit": "mW"}'), {"body.unit": "upper(body.unit)"}, "keys.csv"),
        Paste(
            mapped('{"unit": "mW"}', more=UNITS, x='default(lookup("units", body.unit).name, "")'),
            {"body.unit": "upper(body.unit)"},
            "lookup.units",
        ),
        Paste(mapped('{"unit": "mW"}', x='translate(body.unit, {"MW": 1}, 0)'), {"body.unit": "upper(body.unit)"}),
    ],
    "missed-path": [
        followed(
            stepped('{ remove = ["body.iban"] }', '{"account": {"iban": "DE47"}}'),
            "add its path to remove",
            {'"body.iban"': '"body.iban", "body.account.iban"'},
        )
    ],
    "list-in-sql": "the SQL statement is rewritten",
    "missing-foot": DATA,
    "newer-value": "a person compares the two values",
    "no-row": 'it needs a database; the tests of the SQL target write no_row = "accept"',
    "not-found-page": PARTNER,
    "number-or-code": [
        Paste(
            routed("""cases = { table = "zips.csv", when = { zip = "body.zip" } }""", '{"zip": 1067}'),
            {"body.zip": "padLeft(body.zip, 5, '0')"},
            "zips.csv",
        ),
        Paste(EXAMPLES["the number 100"], {"body.a": 'padLeft(string(body.a), 4, "0")'}),
        Paste(EXAMPLES["`<` meets"], {"string(body.a)": "decimal(body.a)", "body.b": "decimal(body.b)"}),
        Paste(EXAMPLES["`==` meets"], {"body.R.a": "decimal(body.R.a)", "body.R.b": "decimal(body.R.b)"}),
        Paste(
            mapped('{"n": "1.10"}', more=UNITS, x='lookup("units", body.n).name'),
            {"body.n": "decimal(body.n)"},
            "units",
        ),
        Paste(
            stepped('{ enrich = "units", with = "{body.n}", into = "body.u" }', '{"n": "1.10"}', UNITS),
            {"body.n": "decimal(body.n)"},
            "units",
        ),
    ],
    "refused-lookup": PARTNER,
    "relayed-fields": [Paste(EXAMPLES["no target of a relay"], {'routing_key = "out"{}': 'pass_headers = ["*"]'})],
    "same-id": "only the operator knows whether two sources are one; `once` or a waiver says so",
    "shifted-cells": [in_read("some rows of CSV", 'short = "pad"')],
    "time-zone": [
        Paste(
            mapped('{"t": "2027-01-02T00:30:00+01:00"}', more="[bus]", x='formatDate(timestamp(body.t), "%d")'),
            {"[bus]{}": line},
        )
        for line in ('time_zone = "Europe/Berlin"', 'time_zone = "UTC"')
    ],
    "spreadsheet-cell": DATA,
    "split-condition": [
        followed(
            EXAMPLES["the `if` of a split"],
            "put the condition in a case",
            {', if = "body.n == 1"': "", 'to = ["out"]': 'cases = [{ when = "body.n == 1", to = ["out"] }]'},
        )
    ],
    "title-row": [Paste(Example([NAMED_READ, WRITE], TITLED), {'read = "csv"{}': "skip_first = 1"})],
    "totals-row": [in_read("the last line of CSV", "foot = 1"), in_read("another line has", "foot = 0")],
    "unexpected-document": PARTNER,
    "used-number": DATA,
    "written-type": [
        Paste(EXAMPLES["such a string"], {'write = "xlsx"{}': 'text_columns = ["x"]'}),
        followed(
            EXAMPLES["such a string"],
            'the type "decimal" in types of the read, by its whole path',
            {'shape = "doc@1"': 'shape = "doc@1", types = { "R.a" = "decimal" }'},
        ),
    ],
    "xml-namespace": [Paste(EXAMPLES["`order` writes"], {'write = "xml"{}': 'namespaces = { default = "urn:r" }'})],
    "xml-order": [Paste(MIXED, {'write = "xml"{}': 'lossy = ["order"]'})],
    "xml-text": [
        followed(EXAMPLES[name], 'set a header to xpath("string(//Note)")', {XML: TEXT_FIRST, path: "header.note"})
        for name, path in (('`["#text"]`', 'body.R.Note["#text"]'), ("`==` compares", "body.R.Note"))
    ],
    "other": "the hint is that of a plugin",
}
"""For each doubt the lines that cure it, or why none is pasted here."""


def test_each_doubt_has_a_row() -> None:
    assert CURES.keys() == DOUBTS.keys()


@pytest.mark.parametrize(
    ("doubt", "paste"), [(doubt, paste) for doubt, rows in CURES.items() if isinstance(rows, list) for paste in rows]
)
async def test_the_line_for_a_doubt_lets_the_message_flow(doubt, paste):
    assert name_doubt(await try_paste(paste)) == doubt


def defaults(example: Example, *lines: str) -> Paste:
    return Paste(example, {line.removeprefix("default(").rpartition(", ")[0]: line for line in lines})


LINES = "lines = { each = 'body.lines', map = 'line' }\n[map.line]\na = 'item.a'\nb = 'item.b * 2'"
TWO_CASES = """cases = [
  { when = 'body.rush == true', to = ["other"] },
  { when = 'body.total > 9', to = ["other"] },
  { otherwise = true, to = ["out"] },
]"""
LACKS = {
    "all fields of a map": defaults(
        mapped('{"id": 1}', id="body.id", city="body.to.city", net="body.price - body.off"),
        "default(body.to.city, null)",
        "default(body.price, 0)",
        "default(body.off, 0)",
    ),
    "fields of different items": defaults(
        mapped('{"lines": [{"b": 1}, {"a": 1}]}', more=LINES), "default(item.a, null)", "default(item.b, 0)"
    ),
    "a sum over a loop": defaults(
        mapped('{"fees": [{"n": ""}]}', x="body.fees.map(f, decimal(f.n)).sum()"), "default(f.n, 0)"
    ),
    "joined strings": defaults(mapped('{"a": "x"}', x='body.a + " " + body.b'), 'default(body.b, "")'),
    "a converted field beside an empty one": defaults(
        mapped('{"id": 1, "e": ""}', id="body.id", e="int(body.e)", d='date(body.d, "%Y")'), "default(body.d, null)"
    ),
    "an attribute": defaults(mapped("<R><a>1</a></R>", XML, x='body.R["@id"]'), 'default(body.R["@id"], null)'),
    "a named value": defaults(mapped('{"a": 1}', more="\"let n\" = 'body.a * body.b'\ny = 'n'"), "default(body.b, 0)"),
    "all values of a set": defaults(
        stepped(
            """{ set = { "body.x" = 'body.a * 2', "header.y" = 'body.b', "local.z" = 'timestamp(body.c)' } }""",
            '{"a": ""}',
        ),
        "default(body.a, 0)",
        'default(body.b, "")',
        "default(timestamp(body.c), null)",
    ),
    "a null header": defaults(stepped("""{ set = { "header.y" = "body.b" } }""", '{"b": null}'), "default(body.b, '')"),
    "the items of a set": defaults(
        stepped("""{ set = { "body.l[*].x" = 'item.n + 1' } }""", '{"l": [{"m": 1}]}'), "default(item.n, 0)"
    ),
    "all cases": defaults(routed(TWO_CASES, '{"n": 1}'), "default(body.rush, null)", "default(body.total, 0)"),
    "a table with keys": defaults(routed(KEYS, '{"n": 1}'), "default(body.unit, null)"),
    "a table with a range": defaults(routed(RULES, '{"unit": "MW", "kg": ""}'), "default(body.kg, 0)"),
    "placeholders in both quotes": defaults(
        Example(
            [JSON],
            '{"a": null}',
            target="""http = "POST http://127.0.0.1:1/in"\nheaders = { a = "<{body.a}>", b = '<{int(body.b)}>' }""",
        ),
        "default(body.a, '')",
        'default(int(body.b), "")',
    ),
    "the name of a file": defaults(
        Example([JSON], '{"a": null}', target="file = 'out'\nname = '{body.a}-{message.id}'"), 'default(body.a, "none")'
    ),
}
CONVERSIONS = {
    "a decimal comma": Paste(mapped('{"n": "1,5"}', x="decimal(body.n)"), {"decimal(body.n)": 'decimal(body.n, ",")'}),
    "in double quotes": Paste(
        stepped('{ set = { "body.x" = "decimal(body.n)" } }', '{"n": "1,5"}'),
        {"decimal(body.n)": "decimal(body.n, ',')"},
    ),
    "a fraction": Paste(mapped('{"n": "1.5"}', x="int(body.n)"), {"int(body.n)": "decimal(body.n)"}),
    "a date": Paste(
        mapped('{"d": "1.2.2027 "}', x="timestamp(body.d)"), {"timestamp(body.d)": 'date(body.d, "%d.%m.%Y")'}
    ),
    "milliseconds": Paste(
        mapped('{"t": 1798104600000}', x="timestamp(body.t)"), {"timestamp(body.t)": "fromMillis(body.t)"}
    ),
    "compared days": Paste(
        kept('body.d < "2027-01-01"', '{"d": "15/01/2026"}'), {"body.d": 'date(body.d, "%d/%m/%Y")'}
    ),
    "a day with slashes": Paste(
        mapped('{"d": "15/01/2027"}', x='formatDate(body.d, "%Y")'), {"body.d": 'date(body.d, "%d/%m/%Y")'}
    ),
}
TAGS = "<R><t>A</t><t>B</t></R>"
SHAPES = {
    "zip": Paste(
        mapped('{"l": [{"a": 1}, {"a": 2, "b": 3}]}', x="zip(body.l[*].a, body.l[*].b)"),
        {"zip(body.l[*].a, body.l[*].b)": "body.l[*].map(one, [default(one.a, null), default(one.b, null)])"},
    ),
    **{
        old: Paste(mapped(body, read, x=old), {old: new})
        for body, read, old, new in (
            (TAGS, XML, 'body.R.t == "B"', 'body.R.t[*].exists(one, one == "B")'),
            (TAGS, XML, '"B" != body.R.t', 'body.R.t[*].all(one, one != "B")'),
            (TAGS, XML, 'body.R.t in ["B", "C"]', 'body.R.t[*].exists(one, one in ["B", "C"])'),
            (ADT, HL7, 'body.PID.3 == "B"', 'body.PID.3.exists(one, one.1 == "B")'),
        )
    },
    "the first element": Paste(mapped(TAGS, XML, x='body.R.t == "B"'), {"body.R.t": "body.R.t[0]"}),
    "bytes in HL7": followed(
        Example([HL7, """{ set = { "body.PID.5" = 'bytes("a")' } }""", '{ write = "hl7" }'], ADT),
        "base64.encode(body.PID.5)",
        {"{ write": """{ set = { "body.PID.5" = 'base64.encode(body.PID.5)' } }, { write"""},
    ),
    "a duration to protect": followed(
        Example(
            [
                JSON,
                """{ set = { "body.d" = 'duration("1h")' } }""",
                '{ tokenize = ["body.d"], key = "secret:k" }',
                WRITE,
            ],
            "{}",
            more='[secrets]\nk = "file:field.key"',
        ),
        "set it to string(body.d)",
        {"{ tokenize": '{ set = { "body.d" = "string(body.d)" } }, { tokenize'},
    ),
}


@pytest.mark.parametrize("name", SHAPES)
async def test_the_line_for_a_value_of_another_shape_lets_the_message_flow(name):
    await try_paste(SHAPES[name])


@pytest.mark.parametrize("name", {**LACKS, **CONVERSIONS})
async def test_one_round_of_pasting_lets_the_message_flow(name):
    paste = {**LACKS, **CONVERSIONS}[name]
    reason = await try_paste(paste)
    assert reason.count("default(") == (len(paste.lines) if name in LACKS else 0)


@pytest.mark.parametrize(
    "example",
    [
        mapped('{"n": ""}', x="decimal(required(body.n))"),
        mapped('{"Total": 1}', x="body.total"),
        mapped('{"n": null}', x="required(body.n) * 2"),
    ],
)
async def test_a_field_that_is_no_option_gets_no_default(example):
    (reason,) = await send(example, example.config())
    assert "default(" not in reason


UNIT = '{"ST": "piece", "KG": "kg"}[body.unit]'
EUROS = """cases = [{ when = 'body.n > 0 && body.currency in ["EUR", "CHF"]', to = ["out"] }]"""


@pytest.mark.parametrize(
    "paste",
    [
        Paste(mapped('{"unit": "kg"}', x=UNIT), {"body.unit": "upper(body.unit)"}),
        followed(mapped('{"unit": "L"}', x=UNIT), "add the key", {'"KG": "kg"': '"KG": "kg", "L": "litre"'}),
        Paste(routed(EUROS, '{"n": 1, "currency": "eur"}'), {"body.currency": "upper(body.currency)"}),
    ],
)
async def test_a_code_that_an_expression_does_not_list_gets_a_line_that_keeps_it(paste):
    assert "default(" not in await try_paste(paste)


@pytest.mark.parametrize("currency", ['"usd"', '"EUR"', "null"])
async def test_a_message_that_no_letter_case_would_route_gets_no_hint(currency):
    example = routed(EUROS, f'{{"n": 0, "currency": {currency}}}')
    assert await send(example, example.config()) == ["no case is true"]


async def test_the_call_for_an_amount_with_a_currency_also_works_within_each():
    read = '{ read = "csv", delimiter = ";", decimal = ",", types = { n = "decimal" } }'
    example = Example(
        [read, "{ map = 'm', each = 'body.rows' }", WRITE], "a;n\nx;1.200,00 €\n", more="[map.m]\nx = 'item.n'"
    )
    edits = {', types = { n = "decimal" }': "", "item.n": 'decimal(replace(item.n, "€", ""), ",")'}
    await try_paste(
        followed(example, 'decimal(replace(body.n, "€", ""), ","). Within each, write item for body', edits)
    )


async def test_a_value_that_is_no_number_is_named_by_its_field_and_stays_hidden():
    step = """{ set = { "body.x" = 'decimal(body.pin)' } }"""
    example = stepped(step, '{"pin": "write f(x) 4711,5"}', '[bus]\nhide = ["pin"]')
    (reason,) = await send(example, example.config())
    assert "body.pin: " in reason
    assert "4711" not in reason


async def test_the_line_for_a_hidden_field_is_not_masked():
    example = mapped('{"iban": "DE4711"}', more='[bus]\nhide = ["pin", "iban"]', x='body.iban + " " + body.pin')
    reason = await try_paste(defaults(example, 'default(body.pin, "")'))
    assert "4711" not in reason


ENVIRONMENT = Environment()
AMOUNTS = ("1,5", "1.5", "$1250.50")
UNTIDY = (*AMOUNTS, "15/01/2027", "15-Mär-2027", "46037", "n/a", 1798104600000)
OFFERED_CALL = re.compile(r"[\w.]+\((?:[^()]|\((?:[^()]|\([^()]*\))*\))*\)")


def refusal_of(text: str, value: object) -> str:
    try:
        compiled(ENVIRONMENT, m={"a": text}).apply(BodyScope(body={"n": value}))
    except ExpressionError as error:
        return str(error)
    return ""


@pytest.mark.parametrize("call", CALLS)
def test_a_call_that_the_error_of_a_conversion_offers_cures_it(call):
    """It takes the place of the field, or of the whole conversion. For "n/a" there can be no cure."""
    text = call.replace("X", "body.n")
    for value in UNTIDY:
        reason = refusal_of(text, value)
        assert not re.search(r"\(x[,)]|\.\.\.|FORMAT|FIELD", reason)
        offers = [offer for offer in OFFERED_CALL.findall(reason) if "body.n" in offer and offer != text]
        is_amount = value in AMOUNTS
        if is_amount and re.search("is not (a number|an integer)", reason):
            assert offers, reason
        # For a value that is no date at all, the format in the hint is only an example.
        if offers and not ("For other forms" in reason and (is_amount or value == "n/a")):
            lines = [line for offer in offers for line in (offer, call.replace("X", offer))]
            assert any(not refusal_of(line, value) for line in lines), reason
