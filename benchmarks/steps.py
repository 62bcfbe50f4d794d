"""What each step costs a message: the order of workloads.py through a route with the step and through the same route
without it, by turns in one run. Steps that keep or ask something are measured through the whole bus, the others by CPU
time of plan().

Bar: no step that keeps nothing and starts no program needs more than 30 us. Where a library does most of it, the same
done by the library alone is measured beside it; if that alone is over the bar, the bar is for the rest, which is ours.
The `read` and the `write` are what the route without a step has too: their own cost is shown, and has no bar. Ends with
1 when the bar is not reached, or when reading an HL7 result with its groups needs over 1.5 times the plain read; the
argument `hl7` measures only that. (Open groups by the hundred thousand: rounds.py.)
"""

import asyncio
import logging
import os
import platform
import resource
import statistics
import sys
import tempfile
from collections.abc import Callable, Mapping
from contextlib import redirect_stderr
from functools import partial
from pathlib import Path
from typing import Any

from decisions import alternating
from esb_plugins.formats.hl7 import Hl7Codec, Options
from lxml import etree
from msgspec import Struct
from workloads import ORDER

from esb.cli import logging_setup as logs
from esb.clock import SystemClock
from esb.config.loader import load
from esb.dry_run.replan import open_replanner
from esb.engine.routing.planner import Planner
from esb.engine.store.records import NewBody
from esb.message.message import Headers, Message
from esb.plugin.registry import Registry, load_plugins
from esb.plugin.watchdog import Watchdog
from esb.testing.harness import Harness, open_config_harness, write_config

BAR = 30.0
GROUPS_BAR = 1.5
PASSING = ("acknowledge", "read", "write")
"""These have no bar: the steps of a route that only passes on, and one that reads and writes a whole interchange."""
MESSAGES, ROUNDS = 300, 3
TURNS, BATCH = 151, 30
"""Short ones: what else the machine does then falls on few of them."""
UID = "0197713f-2f60-7a3c-9b1e-5d0c2f8e4a71"
READ = '{ read = "xml", arrays = ["Order.Lines.Line"] }'
WRITE = '{ write = "json" }'
EVENT = "{ cloudevent_write = { type = 'order', source = '/shop' } }"
TOKENIZE = "{ tokenize = ['body.Order.Customer.Name'] }"
ENCRYPT, SIGN = "{ pgp_encrypt = 'secret:public' }", "{ pgp_sign = 'secret:private' }"


SHEET = """<xsl:stylesheet version="1.0" xmlns:xsl="http://www.w3.org/1999/XSL/Transform">
    <xsl:template match="/Order"><o><xsl:value-of select="Total"/></o></xsl:template></xsl:stylesheet>"""
SCHEMA = """<xs:schema xmlns:xs="http://www.w3.org/2001/XMLSchema"><xs:element name="Order"><xs:complexType>
    <xs:sequence>
    <xs:element name="Country" type="xs:string"/><xs:element name="Total" type="xs:decimal"/>
    <xs:any processContents="skip" maxOccurs="unbounded"/></xs:sequence><xs:attribute name="id" type="xs:string"/>
    </xs:complexType></xs:element></xs:schema>"""


def tree_of(element: Any) -> Any:
    """A plain tree by the shortest way that lxml's elements allow: no attributes, no lists, no checks."""
    return {child.tag: tree_of(child) for child in element} if len(element) else element.text


def parsed(then: Callable[[Any], object]) -> Callable[[], object]:
    """The order parsed by lxml alone, and something done with its root."""
    data, parser = order(1), etree.XMLParser(resolve_entities=False)
    return lambda: then(etree.fromstring(data, parser))


class Line(Struct, frozen=True):
    """A step as it is in the route, and what comes before and behind it, there and in the route without it.
    `bare` is what its library needs for the same. `body` replaces the order. `messages` go through the bus in one
    round."""

    step: str
    before: str = READ
    behind: str = WRITE
    bare: Callable[[], Callable[[], object]] | None = None
    body: bytes = b""
    messages: int = MESSAGES

    @property
    def name(self) -> str:
        """That of the step, `{ name = ... }`."""
        return self.step.split()[1]


INTERCHANGE = b"UNB+UNOC:3+SHOP+MILL+260301:0930+7'UNH+1+ORDERS:D:96A:UN'BGM+220+4711'UNT+3+1'UNZ+1+7'"
CHANGE = b'{"before":null,"after":{"id":7,"day":20513},"source":{"table":"orders"},"op":"c"}'
WRITE_KEY = "{ write_key = 'json', value = 'body.Order.Country' }"
LINES: Mapping[str, Line] = {
    "acknowledge": Line("{ acknowledge = 'contrl', counter = false }", "", "", body=INTERCHANGE),
    "answers": Line("""{ answers = '{body.Order["@id"]}' }"""),
    "ask": Line("{ ask = ['x'], with = '{body.Order.Country}', missing = 'null', into = 'body.said' }"),
    "cases": Line("{ cases = [{ when = 'has(body.Old)', do = [] }, { when = 'has(body.Order)', do = [] }] }"),
    "check": Line("{ check = 'order@1' }"),
    "check-fields": Line("{ check = 'order@2' }"),
    "check-xsd": Line("{ check = 'order@3' }", bare=lambda: parsed(etree.XMLSchema(etree.XML(SCHEMA)).validate)),
    "cloudevent_read": Line("{ cloudevent_read = true }", EVENT, ""),
    "cloudevent_write": Line(EVENT, "", ""),
    "debezium": Line("{ debezium = 'row', types = { day = 'Date' } }", "{ read = 'json' }", body=CHANGE),
    "decide": Line("{ decide = 'terms', into = 'body.terms' }"),
    "decrypt": Line("{ decrypt = ['body.Order.Customer.Name'] }", f"{READ}, {TOKENIZE}"),
    "delay": Line("{ delay = '1s' }"),
    "encrypt": Line("{ encrypt = ['body.Order.Customer.Name'] }"),
    "enrich": Line("{ enrich = 'countries', with = '{body.Order.Country}', into = 'body.country' }"),
    "expire": Line("{ expire = '1h' }"),
    "fetch_body": Line("{ fetch_body = true }", "{ store_body_over = '100B' }", ""),
    "gather": Line("""{ gather = '{body.Order["@id"].substring(0, 31)}', until = { count = "10", max_age = "1h" } }"""),
    "hash": Line("{ hash = ['body.Order.Customer.Name'] }"),
    "hl7_ack": Line("{ hl7_ack = 'AA' }", "", "", body=b"MSH|^~\\&|A|B|C|D|20260301||ADT^A01|1|P|2.5\rPID|1||7\r"),
    "keep": Line("{ keep = 'decimal(body.Order.Total) > 100', reason = 'too small' }"),
    "log": Line(
        "{ log = 'order {body.Order.Customer.Name}' }",
        bare=lambda: partial(logging.getLogger("esb_plugins.bare").info, "order Example GmbH"),
    ),
    "loop": Line("{ loop = [{ set = { 'body.n' = '1' } }], while = '!has(body.n)', most = 3 }"),
    "map": Line("{ map = 'order', into = 'body.order' }"),
    "pgp_decrypt": Line("{ pgp_decrypt = 'secret:private', unsigned = true }", ENCRYPT, "", messages=20),
    "pgp_encrypt": Line(ENCRYPT, "", "", messages=20),
    "pgp_sign": Line(SIGN, "", "", messages=20),
    "pgp_verify": Line("{ pgp_verify = 'secret:public' }", SIGN, "", messages=20),
    "python": Line("{ python = 'pricing:discount' }"),
    "read": Line(READ, "", "", bare=lambda: parsed(tree_of)),
    "read_key": Line("{ read_key = 'json' }", f"{READ}, {WRITE_KEY}"),
    "remove": Line("{ remove = ['body.Order.Customer.City'] }"),
    "repair": Line("{ repair = 'order@1', set = { 'body.Order.Country' = 'body.Order.Country.trim()' } }"),
    "reply": Line("{ reply = '{body.Order.Total}' }"),
    "resequence": Line("""{ resequence = '{body.Order["@id"]}', gap = '1h' }"""),
    "run": Line("{ run = ['/bin/cat'] }", "", ""),
    "saga": Line("{ saga = [{ ask = 'x', undo = 'x' }] }"),
    "sample": Line("{ sample = '99%' }"),
    "set": Line("{ set = { 'body.Order.Gross' = 'decimal(body.Order.Total) * 1.2' } }"),
    "split": Line("{ split = 'body.Order.Lines.Line' }"),
    "store_body_over": Line("{ store_body_over = '100B' }", "", ""),
    "tap": Line("{ tap = 'x' }"),
    "template": Line("{ template = 'text', text = 'Dear {body.Order.Customer.Name}', into = 'body.letter' }"),
    "tokenize": Line(TOKENIZE),
    "use": Line("{ use = 'few' }"),
    "write": Line(WRITE, READ, ""),
    "write_key": Line(WRITE_KEY),
    "xslt": Line("{ xslt = 'maps/order.xsl' }", "", "", bare=lambda: parsed(etree.XSLT(etree.XML(SHEET)))),
}
CONFIG = """esb = 2
[bus]
name = "steps"
plugins = "adapters"
[defaults]
owner = "bench@example.org"
[secrets]
field-key = "file:field.key"
private = "file:private.asc"
public = "file:public.asc"
[target.x]
memory = "x"
[lookup.countries]
csv = "countries.csv"
key = "code"
[decision.terms]
csv = "terms.csv"
when = { country = 'body.Order.Country', total = 'decimal(body.Order.Total)' }
[steps.few]
do = [{ keep = 'body.Order.Country != ""', reason = "no country" }]
[map.order]
country = 'body.Order.Country'
customer.name = 'body.Order.Customer.Name'
total = 'decimal(body.Order.Total)'
lines = { each = 'body.Order.Lines.Line', map = "line" }
[map.line]
sku = 'item.Sku'
qty = 'int(item.Qty)'
"""
ROUTE = """[route.{name}]
from = {{ memory = "{name}" }}
do = [{do}]
to = ["x"]
"""
FILES = {
    "field.key": "a key that protects nothing but this benchmark",
    "lookups/countries.csv": "code,name\nDE,Germany\nAT,Austria\n",
    "lookups/terms.csv": "country,total,discount\nDE,>= 1000,5\nAT,>= 100,3\n,,0\n",
    "contracts/order@1.json": """{"type": "object", "required": ["Order"], "properties": {"Order": {"type": "object",
        "required": ["Country", "Total", "Lines"], "properties": {"Country": {"type": "string", "maxLength": 2}}}}}""",
    "contracts/order@2.toml": """[field]
"Order.@id" = { type = "text", required = true, length = "1..40" }
"Order.Country" = { enum = ["DE", "AT", "CH"], required = true }
"Order.Total" = { type = "decimal", required = true, range = "0..100000" }
"Order.Customer.Name" = { type = "text", required = true }
"Order.Lines.Line.Sku" = { type = "text", required = true, pattern = '[A-Z]-\\d+' }
"Order.Lines.Line.Qty" = { type = "int", required = true, range = "1.." }
""",
    "contracts/order@3.xsd": SCHEMA,
    "maps/order.xsl": SHEET,
    "adapters/pricing.py": "def discount(message):\n    return message.with_body({**message.body, 'rate': 3})\n",
}


def routes() -> str:
    """Two routes a step: with it, and without."""
    found = []
    for name, line in LINES.items():
        found.append(ROUTE.format(name=name, do=", ".join(filter(None, (line.before, line.step, line.behind)))))
        found.append(ROUTE.format(name=f"{name}-0", do=", ".join(filter(None, (line.before, line.behind)))))
    return "".join(found)


def order(number: int) -> bytes:
    return ORDER.replace("{id}", f"{number:032}").encode()


def planning(planner: Planner) -> Callable[[], object]:
    """One plan() of the order."""
    data = LINES[planner.spec.name.removesuffix("-0")].body or order(1)
    message = Message(uid=UID, route=planner.spec.name, accepted_at=1.0, body=data, raw=data, headers=Headers())
    body = NewBody(data=data, size=len(data))
    return lambda: planner.plan(message, body)


class Cost(Struct, frozen=True):
    """Microseconds of CPU that plan() needs more with a step; `bare` of them its library would need alone."""

    whole: float
    bare: float = 0.0
    barred: bool = True

    @property
    def held(self) -> float:
        """What the bar is for."""
        return 0.0 if not self.barred else self.whole - self.bare if self.bare > BAR else self.whole

    def __str__(self) -> str:
        alone = f", of which the library alone needs {self.bare:.1f}" if self.bare else ""
        return f"{self.whole:6.1f} us{alone}{f' (over the bar of {BAR:.0f})' if self.held > BAR else ''}"


def cost(line: Line, with_it: Callable[[], object], without: Callable[[], object]) -> Cost:
    """The library does its work behind the route without the step: there the processor's caches are as cold for it."""
    calls = {"with": with_it, "without": without}
    if line.bare is not None:
        bare = line.bare()
        calls["bare"] = lambda: (without(), bare())
    # What else the machine does only makes a turn slower: the fastest ones tell what the work itself needs.
    fastest = {name: min(turns) for name, turns in alternating(calls, TURNS, BATCH).items()}
    more = {name: found - fastest["without"] for name, found in fastest.items()}
    return Cost(more["with"], more.get("bare", 0.0), line.name not in PASSING)


async def stateless(file: Path, registry: Registry) -> dict[str, Cost]:
    """Those steps that plan() runs itself."""
    async with open_replanner(load(file, registry), registry, SystemClock(), Watchdog(2.0)) as rerun:
        planners = rerun.planners
        inside = [
            name
            for name, line in LINES.items()
            if planners[name].route.next_stop() is None and not registry.components["step", line.name].blocking
        ]
        for name in inside:
            assert planning(planners[name])().message.state == "open", name
        return {name: cost(LINES[name], planning(planners[name]), planning(planners[f"{name}-0"])) for name in inside}


def spent() -> float:
    """Seconds of CPU of this process and of the programs that it ran."""
    used = [resource.getrusage(whose) for whose in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
    return sum(one.ru_utime + one.ru_stime for one in used)


async def through(bus: Harness, route: str, first: int) -> float:
    """Microseconds of CPU a message, from its acceptance until nothing is left to do."""
    begun, count = spent(), LINES[route.removesuffix("-0")].messages
    await asyncio.gather(*(bus.send(route, order(number)) for number in range(first, first + count)))
    while not bus.is_idle:
        await asyncio.sleep(0.001)
    return (spent() - begun) / count * 1e6


async def remembering(file: Path, registry: Registry, names: list[str]) -> dict[str, tuple[float, float]]:
    """What a message costs with the step and without it, in the whole bus."""
    async with open_config_harness(load(file, registry), registry, file.parent) as bus:
        found = {}
        for name in names:
            rounds = []
            for number in range(ROUNDS):
                first = 1 + number * MESSAGES
                rounds.append((await through(bus, name, first), await through(bus, f"{name}-0", first)))
            found[name] = tuple(statistics.median(one) for one in zip(*rounds, strict=True))
        return found


def hl7_result(orders: int, results: int) -> bytes:
    """An ORU with these numbers of orders and of results in each. Every third result has a note."""
    lines = [
        "MSH|^~\\&|LAB|NORTH|EHR|NORTH|20260301101500||ORU^R01^ORU_R01|1001|P|2.5.1",
        "PID|1||700001^^^NORTH^MR||DOE^JANE||19700131|F",
        "PV1|1|I|W3^12^1",
    ]
    for number in range(orders):
        lines += [f"ORC|RE|P{number}", f"OBR|{number + 1}|P{number}|L{number}|SALTS^Salts^L|||20260301094500"]
        for at in range(results):
            lines += [f"OBX|{at + 1}|NM|NA^Sodium^L||141|mmol/L|135-145|N|||F", *["NTE|1||repeated"] * (at % 3 == 0)]
    return "".join(f"{line}\r" for line in lines).encode()


def hl7_groups() -> bool:
    """Reading a result with its groups beside the plain read; whether it keeps to the bar."""
    codecs, ratios = {"plain": Hl7Codec(Options()), "groups": Hl7Codec(Options(groups=True))}, []
    for orders, results in ((1, 3), (3, 10), (20, 25)):
        body = hl7_result(orders, results)
        calls = {name: partial(codec.decode, body) for name, codec in codecs.items()}
        found = alternating(calls, 51, max(1, 100 // (orders * results)))
        ratios.append(statistics.median(a / b for a, b in zip(found["groups"], found["plain"], strict=True)))
        plain = statistics.median(found["plain"])
        print(f"HL7 result with {orders * results} OBX: {ratios[-1]:.2f} times the plain read of {plain:.0f} us")
    return max(ratios) <= GROUPS_BAR


def new_keys() -> dict[str, str]:
    """The files of an OpenPGP key."""
    sys.path.append(str(Path(__file__).resolve().parent.parent / "tests"))
    from support.servers.gnupg import gnupg

    with gnupg() as peer:
        return {"private.asc": peer.private("bank"), "public.asc": peer.public("bank")}


async def main() -> bool:
    if sys.argv[1:] == ["hl7"]:
        return hl7_groups()
    print(f"Python {platform.python_version()}, {os.cpu_count()} cores, {len(order(1))} bytes")
    with tempfile.TemporaryDirectory(prefix="esb-steps-") as folder:
        file = write_config(Path(folder), CONFIG + routes(), FILES | new_keys())
        registry = load_plugins(file.parent / "adapters")
        costs = await stateless(file, registry)
        for name, found in sorted(costs.items(), key=lambda item: -item[1].whole):
            print(f"{name:12} {found}")
        whole = await remembering(file, registry, [name for name in LINES if name not in costs])
        for name, (with_it, without) in whole.items():
            print(f"{name:12} {with_it - without:6.0f} us ({with_it:.0f} against {without:.0f} in the whole bus)")
    return hl7_groups() and max(found.held for found in costs.values()) <= BAR


if __name__ == "__main__":
    with redirect_stderr(Path(os.devnull).open("w")):
        logs.configure_logging("text")
    sys.exit(0 if asyncio.run(main()) else 1)
