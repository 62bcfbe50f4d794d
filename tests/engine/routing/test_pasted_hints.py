"""The hint of a held message works when it is pasted: provoke the hold, paste the offered lines, and the message flows."""

import re

import pytest
from msgspec import Struct
from msgspec.structs import replace
from support.doubtful_messages import EXAMPLES, FILES, JSON, WRITE, XML, Example

from esb.message.doubt_names import DOUBTS, name_doubt
from esb.testing.harness import open_harness

HELD = """SELECT reason FROM message WHERE state IN ('quarantined', 'unmatched', 'dead')
UNION ALL SELECT error FROM delivery WHERE state IN ('parked', 'dead')"""
TABLES = {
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
    """The table that the reason must name."""

    def apply(self, config: str) -> str:
        for old, line in self.lines.items():
            assert old.replace("{}", "") in config
            addition = f", {line}" if "routing_key" not in old else f"\n{line}"
            config = config.replace(old.replace("{}", ""), old.replace("{}", addition) if "{}" in old else line)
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


MOVE = "a step is moved, and only its author knows where it belongs"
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
    "cut-off-file": DATA,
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
    "dropped-for-others": MOVE,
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
    "incomplete-group": "the line is an option of gather, which the tests of that step write",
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
    "missed-path": "the line adds the path at which the value was found, which the tests of those steps write",
    "list-in-sql": "the SQL statement is rewritten",
    "missing-foot": DATA,
    "newer-value": "a person compares the two values",
    "no-row": DATA,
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
    "time-zone": "only the operator knows the zone",
    "spreadsheet-cell": DATA,
    "split-condition": MOVE,
    "title-row": "a keep step says which lines are titles",
    "totals-row": [in_read("the last line of CSV", "foot = 1"), in_read("another line has", "foot = 0")],
    "unexpected-document": PARTNER,
    "used-number": DATA,
    "written-type": "the field of the named column gets a type in the read, and only its author knows which",
    "xml-namespace": [Paste(EXAMPLES["`order` writes"], {'write = "xml"{}': 'namespaces = { default = "urn:r" }'})],
    "xml-order": "the read gets another mode, or the loss is accepted",
    "xml-text": "a step before the read takes the text by the XPath that the hint names",
    "other": "the hint is that of a plugin",
}
"""For each doubt the lines that cure it, or why its cure is not a line to paste."""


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
