"""For each option of a step: two values, and the result that only the second one gives."""

import json
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from support.debezium import event
from support.small_configs import registry

from esb import Delivery, Invalid, Rejected, Reply, Unavailable
from esb.config.loader import load
from esb.keys import parse_keys
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

OLD, NEW = "an-old-key-that-only-tests-ever-use", "a-new-key-that-only-tests-ever-use-"
NEW_ID = parse_keys(NEW, "test").current.id
XSL = """<x:stylesheet version="1.0" xmlns:x="http://www.w3.org/1999/XSL/Transform"><x:param name="p"/>
<x:template match="/"><NAME><x:value-of select="$p"/></NAME></x:template></x:stylesheet>"""
FILES = {
    "keys": f"{OLD}\n{NEW}",
    "new": NEW,
    "plugins/trial.py": "def same(m): return m\ndef zero(m): return m.with_body([0])",
    "lookups/rows.csv": "id,name\n1,bolt\n",
    "contracts/any@1.json": '{"properties": {"s": {"type": "string", "format": "date"}}}',
    "contracts/bgm@1.toml": '[field]\n"BGM.2" = { enum = ["Y"] }',
    "contracts/int@1.json": '{"properties": {"s": {"type": "integer"}}}',
    **{f"maps/{name}.txt": name for name in ("one", "two")},
    **{f"maps/{name}.xsl": XSL.replace("NAME", name) for name in ("one", "two")},
}
SECTIONS = {
    **{f'"{name}"': f'[target.{name}]\nmemory = "{name}"' for name in ("echo", "none", "down", "refuses")},
    '"names"': '[lookup.names]\ncsv = "rows.csv"\nkey = "id"',
    '"by_n"': '[decision.by_n]\ncsv = "rows.csv"\nwhen = { id = "body.n" }',
    '"by_s"': '[decision.by_s]\ncsv = "rows.csv"\nwhen = { id = "body.s" }',
    "trial:": '[bus]\nplugins = "plugins"',
    '"m"': '[map.m]\nx = "body.n"',
    '"i"': '[map.i]\nx = "item"',
    '"k"': "[map.k]\nk = 1",
    '"a"': '[steps.a]\ndo = [{ set = { "body.x" = "body.n" } }]',
    '"b"': '[steps.b]\ndo = [{ set = { "body.y" = "body.n" } }]',
}
"""Sections by the text with which a step uses them."""
ORDER = '{"n":1,"s":"7","l":[4,4,5],"e":""}'
Sent = Sequence[str | int]
"""Bodies, and pauses in seconds."""


def configuration(do: str, route: str = "") -> str:
    sections = "\n".join(text for name, text in SECTIONS.items() if name in do)
    return f"""esb = 2
[defaults]
owner = "tests@example.org"
[secrets]
field-key = "file:keys"
new = "file:new"
[target.out]
memory = "out"
{sections}
[route.r]
from = {{ memory = "in" }}
do = [{do}]
to = ["out"]
{route}
"""


async def _answer(name: str, delivery: Delivery) -> Reply:
    if name in ("down", "refuses"):
        raise Unavailable(name) if name == "down" else Rejected(name)
    if name == "none":
        return Reply(status=404)
    return Reply(body=await delivery.body(), media_type="application/json")


async def result(do: str, sent: Sent = (ORDER,)) -> str:
    """All that the targets got, and the state, reason and notes of each message."""
    lines = []
    with TemporaryDirectory() as folder:
        files = {name: text for name, text in FILES.items() if "/" not in name or Path(name).stem in do + "rows"}
        file = write_config(Path(folder), configuration(do), files)
        plugins = load_plugins(Path(folder, "plugins")) if "trial:" in do else registry()
        config = load(file, plugins)
        async with open_config_harness(config, plugins, Path(folder)) as bus:
            for name, double in bus.targets.items():
                double.answer(*[lambda delivery, name=name: _answer(name, delivery)] * 20)
            for item in sent:
                try:
                    await (bus.advance(item) if isinstance(item, int) else bus.send("r", item))
                except Invalid as refusal:
                    lines.append(f"refused {refusal.status}")
                await bus.settled()
            for name, double in bus.targets.items():
                lines.append(f"{name} got {len(double.taken)}")
                lines += [f"{name}: {it.body.decode('latin-1').strip()} {it.media} {it.headers}" for it in double.taken]
            rows = await bus.bus.store.read(lambda db: list(db.execute("SELECT state, reason, trace FROM message")))
    lines += [f"is {state} {reason}{' noted' * (b'notes' in (trace or b''))}" for state, reason, trace in rows]
    return "\n".join(lines)


class Trial(NamedTuple):
    """`step` has `FIRST¦SECOND` between `«` and `»`. `around` are the steps, with `@` for that one."""

    step: str
    sign: str
    sent: Sent = (ORDER,)
    around: str = '{ read = "json" }, @'

    def do(self, which: int, more: str = "") -> str:
        before, _, rest = self.step.partition("«")
        values, _, after = rest.partition("»")
        return self.around.replace("@", f"{{ {before}{values.split('¦')[which]}{after}{more} }}")


def numbered(*numbers: int) -> list[str]:
    return [f'{{"n":{number}}}' for number in numbers]


def change(op: str, **row: object) -> list[str]:
    return [json.dumps(event(op, row or None))]


TWICE = (ORDER, ORDER)
WRITTEN = '{ read = "json" }, @, { write = "json" }'
THEN_JSON = '@, { write = "json" }'
XML, READ_XML = ['<n a="x">1</n>'], '{ read = "xml" }, @'
KEY = '{ read = "json" }, @, { set = { "body.x" = "source.key" } }'
TOKEN = '{ read = "json" }, { tokenize = ["body.s", "body.n"] }, @'
STORED = '{ store_body_over = "1B" }, @'
ASK = 'into = "body.x", ask = '
ENRICH = 'into = "body.x", with = "{body.n}", enrich = '
GATHER = 'gather = "all", until = { count = "2" }'
COUNT = 'loop = [{ set = { "body.n" = "body.n + 1" } }]'
POLL = 'loop = "echo", while = "true", most = 2, left = "go on", into = '
ORDERED = 'resequence = "{body.n}"'
SHELL = 'run = ["/bin/sh", "-c", "echo v=$V"]'
EDI = "UNB+UNOA:3+A+B+260101:1200+7'UNH+1+ORDERS:D:96A:UN'BGM+220+X'UNT+3+1'UNZ+1+7'"
ACK = 'acknowledge = "contrl", counter = false'
EVENT = '{"specversion":"1.0","id":"1","type":"t","source":"/s","data":{"n":1}}'

TRIALS = {
    "acknowledge": Trial('counter = false, acknowledge = «"997"¦"contrl"»', "UCI+7", [EDI], "@"),
    "acknowledge.check": Trial(ACK + '«¦, check = { ORDERS = "bgm@1" }»', "UCS+2'UCD+12+3'", [EDI], "@"),
    "acknowledge.sender": Trial(ACK + ', sender = "«A¦C»"', "is quarantined", [EDI], "@"),
    "acknowledge.counter": Trial('acknowledge = "contrl", counter = «false¦true»', "UNZ+1+1'", [EDI], "@"),
    "acknowledge.encoding": Trial(ACK + '«¦, encoding = "utf-8"»', "Ã¤", [EDI.replace("+A+", "+ä+")], "@"),
    "acknowledge.line_breaks": Trial(ACK + '«¦, line_breaks = "remove"»', ":UN+7'", [EDI.replace("GM", "G\nM")], "@"),
    "acknowledge.max_size": Trial(ACK + '«¦, max_size = "9B"»', "is quarantined", [EDI], "@"),
    "acknowledge.tolerate": Trial(ACK + '«¦, tolerate = ["count"]»', "+B+7'", [EDI.replace("Z+1", "Z+2")], "@"),
    "ask": Trial(ASK + '«"none"¦"echo"»', '"x":{"n":1'),
    "ask.into": Trial('ask = "echo"«¦, into = "body.x"»', '"x":{'),
    "ask.with": Trial(ASK + '"echo"«¦, with = "{body.n}"»', '"x":1'),
    "ask.need": Trial(ASK + '["echo", "down"]«¦, need = "first"»', "out got 1"),
    "ask.timeout": Trial(ASK + '"down"«¦, timeout = "1s"»', "is quarantined", [ORDER, 3]),
    "ask.missing": Trial(ASK + '"none"«¦, missing = "null"»', '"x":null'),
    "cases": Trial(
        'cases = [{ when = "body.n == «2¦1»", do = [{ use = "a" }] }, { otherwise = true, do = [] }]', '"x":1'
    ),
    "check": Trial('check = "«any¦int»@1"', "is quarantined"),
    "check.formats": Trial('check = "any@1"«¦, formats = true»', "is quarantined"),
    "cloudevent_read": Trial('«log = "x"¦cloudevent_read = true»', 'out: {"n":1}', [EVENT], "@"),
    "cloudevent_write": Trial('cloudevent_write = { source = "/s", type = "t«¦{body.n}»" }', '"t1"'),
    "debezium": Trial('types = {}, debezium = «"event"¦"row"»', 'out: {"n":1}', change("c", n=1), WRITTEN),
    "debezium.types": Trial('debezium = "row"«¦, types = { n = "Date" }»', "1970-01-02", change("c", n=1), WRITTEN),
    "debezium.placeholder": Trial(
        'debezium = "row", types = {}«¦, placeholder = "?"»', '{"n":1}', change("u", n=1, s="?"), WRITTEN
    ),
    "debezium.truncate": Trial('debezium = "row", types = {}«¦, truncate = true»', "out: {}", change("t"), WRITTEN),
    "decide": Trial('into = "body.x", decide = «"by_s"¦"by_n"»', "bolt"),
    "decide.into": Trial('decide = "by_n", into = "body.«x¦y»"', '"y":'),
    "decide.default": Trial('decide = "by_s", into = "body.x"«¦, default = "park"»', '"x":"park"'),
    "decide.miss": Trial('decide = "by_s", into = "body.x"«¦, miss = 0»', '"x":0'),
    "decrypt": Trial('decrypt = ["body.«n¦s»"]', '"s":"7"', around=TOKEN),
    "decrypt.key": Trial('decrypt = ["body.s"]«¦, key = "secret:new"»', "out got 0", around=TOKEN),
    "delay": Trial('delay = "«1s¦9s»"', "out got 0", [ORDER, 2]),
    "enrich": Trial(ENRICH + '«"names"¦"echo"»', '"x":1'),
    "enrich.with": Trial('enrich = "names", into = "body.x", with = "{body.«s¦n»}"', "bolt"),
    "enrich.into": Trial('enrich = "names", with = "{body.n}", into = "body.«x¦y»"', '"y":'),
    "enrich.default": Trial(ENRICH + '"none"«¦, default = "park"»', '"x":"park"'),
    "enrich.miss": Trial(ENRICH + '"none"«¦, miss = "park"»', "is unmatched"),
    "enrich.cache": Trial(ENRICH + '"echo"«¦, cache = "1m"»', "echo got 1", TWICE),
    "enrich.negative": Trial(ENRICH + '"none"«¦, negative = "1m"»', "none got 1", TWICE),
    "expire": Trial('expire = "«9s¦1s»"', "is expired", [ORDER, 3], '{ delay = "2s" }, @'),
    "fetch_body": Trial('«log = "x"¦fetch_body = true»', ORDER, around=STORED),
    "fetch_body.by": Trial('fetch_body = true«¦, by = "{body.s}"»', "body 7 is not in the store"),
    "gather": Trial('until = { count = "2" }, gather = "«{body.n}¦all»"', '[{"n":1},{"n":2}]', numbered(1, 2)),
    "gather.until": Trial('gather = "all", until = { «idle¦max_age» = "3s" }', "out got 1", [ORDER, 2, ORDER, 2]),
    "gather.late": Trial(GATHER + '«¦, late = "drop"»', "is dropped", numbered(1, 2, 3)),
    "gather.late_for": Trial(GATHER + ', late = "drop"«¦, late_for = "1s"»', "out got 2", [*TWICE, 2, *TWICE]),
    "gather.into": Trial(GATHER + '«¦, into = "merge"»', 'out: {"n":2,"s"', [ORDER, *numbered(2)]),
    "gather.max_size": Trial(GATHER + '«¦, max_size = "9B"»', "is quarantined", TWICE),
    "keep": Trial('reason = "old", keep = "body.n == «1¦2»"', "is dropped"),
    "keep.reason": Trial('keep = "false", reason = "«old¦closed»"', "closed"),
    "log": Trial('log = "order «¦{body.n}»"', "order 1"),
    "log.level": Trial('log = "order"«¦, level = "error"»', "ERROR"),
    "loop": Trial(f'«loop = []¦{COUNT}», while = "body.n < 3", most = 5', '"n":3'),
    "loop.while": Trial(COUNT + ', most = 5, while = "body.n < «3¦4»"', '"n":4'),
    "loop.most": Trial(COUNT + ', while = "body.n < 3", most = «1¦2»', '"n":3'),
    "loop.left": Trial(COUNT + ', while = "true", most = 1«¦, left = "park"»', "is unmatched"),
    "loop.into": Trial(POLL + '"body.«x¦y»"', '"y":'),
    "loop.every": Trial(POLL + '"body.x"«¦, every = "9s"»', "echo got 1"),
    "loop.with": Trial(POLL + '"body.x"«¦, with = "{body.n}"»', '"x":1'),
    "map": Trial('map = «"k"¦"m"»', '{"x":1}', around=WRITTEN),
    "map.each": Trial('map = "k"«¦, each = "body.l"»', '[{"k":1},', around=WRITTEN),
    "map.by": Trial('map = "i", each = "body.l"«¦, by = "item"»', '[{"x":4},{"x":5}]', around=WRITTEN),
    "map.into": Trial('map = "m"«¦, into = "body.y"»', '"y":{"x":1}', around=WRITTEN),
    "map.attributes": Trial('map = "m"«¦, attributes = true»', '"@a"', XML, READ_XML + ', { write = "json" }'),
    "python": Trial('python = "trial:«same¦zero»"', "out: [0]"),
    "read": Trial('read = «"json"¦"form"»', '{"s":"7"}', ["s=7"], '@, { write = "json", if = "true" }'),
    "read.arrays": Trial('read = "form"«¦, arrays = ["s"]»', '"s":["7"]', ["s=7"], THEN_JSON),
    "read.shape": Trial('read = "form"«¦, shape = "int@1"»', '"s":7', ["s=7"], THEN_JSON),
    "read.types": Trial('read = "json"«¦, types = { s = "int" }»', '"s":7', around=THEN_JSON),
    "read_key": Trial('read_key = «"json"¦"xml"»', "not XML", around='{ write_key = "json", value = "1" }, @'),
    "remove": Trial('remove = ["body.«s¦n»"]', '{"s"'),
    "repair": Trial('repair = "«any¦int»@1", set = { "body.s" = "8" }', '"s":8'),
    "repair.set": Trial('repair = "int@1", set = { "body.s" = "«8¦9»" }', '"s":9'),
    "repair.do": Trial('repair = "int@1", do = [{ remove = ["body.«n¦s»"] }]', "out got 1"),
    "resequence": Trial('resequence = "{body.«n¦s»}"', "out got 0"),
    "resequence.key": Trial(ORDERED + '«¦, key = "{body.s}"»', "out got 2", [ORDER, ORDER.replace("7", "8")]),
    "resequence.gap": Trial(ORDERED + '«¦, gap = "1s"»', "out got 1", [*numbered(2), 2]),
    "resequence.duplicates": Trial(ORDERED + '«¦, duplicates = "pass"»', "out got 2", TWICE),
    "resequence.late": Trial(ORDERED + ', gap = "1s"«¦, late = "pass"»', "out got 2", [*numbered(2), 2, ORDER]),
    "resequence.first": Trial(ORDERED + "«¦, first = 2»", "out got 1", numbered(2)),
    "resequence.forget": Trial(ORDERED + '«¦, forget = "1s"»', "out got 2", [ORDER, 2, ORDER]),
    "run": Trial('run = ["/bin/echo", "v=«¦{body.n}»"]', "v=1"),
    "run.exit": Trial('run = ["/bin/false"]«¦, exit = { 1 = "drop" }»', "is dropped"),
    "run.timeout": Trial('run = ["/bin/sleep", "60"], timeout = "«20¦30»ms"', "0.03 s"),
    "run.env": Trial(SHELL + '«¦, env = { V = "{body.n}" }»', "v=1"),
    "run.secrets": Trial(SHELL + '«¦, secrets = { V = "secret:new" }»', f"v={NEW}"),
    "run.media": Trial(SHELL + '«¦, media = "text/csv"»', "text/csv"),
    "run.max_output": Trial(SHELL + '«¦, max_output = "1B"»', "is quarantined"),
    "saga": Trial('saga = [{ ask = "echo", undo = "echo" }«¦, { ask = "refuses" }»]', "echo got 2"),
    "saga.into": Trial('saga = [{ ask = "echo" }]«¦, into = "body.x"»', '"x":{"echo"'),
    "saga.timeout": Trial('saga = [{ ask = "down" }]«¦, timeout = "1s"»', "is quarantined", [ORDER, 3]),
    "sample": Trial('sample = "«100¦0»%"', "is dropped"),
    "set": Trial('set = { "header.x" = "body.«n¦s»" }', "'x': '7'"),
    "split": Trial('split = "body.«s¦l»"', "out got 3"),
    "split.carry": Trial(
        'split = "body.l", carry = { x = "body.«n¦s»" }',
        "'x': '7'",
        around='{ read = "json" }, @, { set = { "header.x" = "parent.x" } }',
    ),
    "split.whole": Trial('split = "body"«¦, whole = true»', "out got 0", ["[1, 2, 3"]),
    "split.once": Trial('split = "body.l"«¦, once = "{body}"»', "out got 2"),
    "split.max_bad": Trial('split = "rows"«¦, max_bad = "any"»', "out got 0", ["a\n1\n2,3\n"], '{ read = "csv" }, @'),
    "store_body_over": Trial('store_body_over = "«1kB¦1B»"', '"size"', around="@"),
    "tap": Trial('tap = «"none"¦"echo"»', "echo got 1"),
    "tap.sample": Trial('tap = "echo"«¦, sample = "0%"»', "echo got 0"),
    "tap.mask": Trial('tap = "echo"«¦, mask = true»', "***", ['{"password":"x"}']),
    "template": Trial('text = "{body.s}", template = «"text"¦"html"»', "&amp;", ['{"s":"&"}']),
    "template.text": Trial('template = "text", text = "v={body.«s¦n»}"', "v=1"),
    "template.file": Trial('template = "text", file = "maps/«one¦two».txt"', "out: two"),
    "template.into": Trial('template = "text", text = "v"«¦, into = "body.x"»', '"x":"v"'),
    "template.encoding": Trial('template = "text", text = "ä"«¦, encoding = "iso-8859-1"»', "out: ä"),
    "use": Trial('use = «"a"¦"b"»', '"y":1'),
    "write": Trial('write = «"json"¦"form"»', "n=1"),
    "write.max_size": Trial('write = "json"«¦, max_size = "2B"»', "is quarantined"),
    "write.omit_empty": Trial('write = "json"«¦, omit_empty = true»', "5]}"),
    "write.text_columns": Trial(
        'write = "csv", delimiter = ";", decimal = ","«¦, text_columns = ["v"]»',
        "\n1.10",
        ["v\n1.10\n"],
        '{ read = "csv" }, @',
    ),
    "write_key": Trial('value = "body", write_key = «"json"¦"form"»', '"x":"n=1', around=KEY),
    "write_key.value": Trial('write_key = "json", value = "body.«s¦n»"', '"x":"1', around=KEY),
    "xslt": Trial('xslt = "maps/«one¦two».xsl"', "<two", XML, READ_XML),
    "xslt.params": Trial('xslt = "maps/one.xsl"«¦, params = { p = "5" }»', ">5<", XML, READ_XML),
}
for _name in ("tokenize", "encrypt", "hash"):
    TRIALS[_name] = Trial(_name + ' = ["body.«s¦n»"]', '"n":"')
    TRIALS[f"{_name}.key"] = Trial(_name + ' = ["body.s"]«¦, key = "secret:new"»', NEW_ID)
    TRIALS[f"{_name}.key_id"] = Trial(f'{_name} = ["body.s"]«¦, key_id = "{NEW_ID}"»', NEW_ID)
