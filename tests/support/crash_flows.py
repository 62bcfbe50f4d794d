"""The flows of the crash run: a route or two for every pattern of docs/tasks/patterns that keeps, asks or chooses something,
what is sent into each, and what must come of it at which target."""

import random
from collections.abc import Callable, Mapping, Sequence
from typing import Any

TARGETS: Mapping[str, str] = {
    "north": "north",
    "south": "south",
    "lab": "lab",
    "queue": "lab",
    "lists": "bulk",
    "oracle": "office",
    "jobs": "office",
    "clerk": "office",
    "stock": "office",
    "unstock": "office",
    "bank": "office",
}
"""The peer behind each target."""
GROUPS: Mapping[str, set[str]] = {"either": {"north", "south"}, "rivals": {"north"}}
"""Which peers take what is for a target of several."""
MORE: Mapping[str, str] = {
    "queue": 'order_by = "{body.stream}"',
    "south": 'open_after = "5 failures in 2s"\nprobe_every = "100ms"',
    "lists": 'limit = "200/s"\nbatch = { count = 20, wait = "50ms" }',
}

CONFIG = """
[target.either]
any_of = ["north", "south"]
[target.rivals]
any_of = ["north", "south"]
by = "share:{body.id}"
shares = { south = "100%" }
compare = true
[lookup.colours]
csv = "colours.csv"
key = "rest"
[decision.ways]
csv = "ways.csv"
when = { rest = 'body.n % 3' }

[route.asked]
from = { http = "POST /asked" }
do = [
  { read = "json" },
  { tap = "lab" },
  { enrich = "colours", with = "{body.n % 2}", into = "body.look" },
  { ask = ["oracle"], with = "{body.n}", into = "body.said" },
  { decide = "ways", into = "body.way" },
  { write = "json" },
]
once = "{body.id}"
to = { from = "{body.way.to}", allow = ["north", "south", "either"] }

[route.slips]
from = { http = "POST /slips" }
do = [{ read = "json" }]
once = "{body.id}"
to = { slip = "{body.slip}", allow = ["north", "south"] }

[route.lines]
from = { http = "POST /lines" }
do = [{ read = "json" }, { gather = "{body.group}", until = { count = "3", max_age = "1h" } }]
once = "{body.id}"
to = ["north"]

[route.wholes]
from = { http = "POST /wholes" }
do = [{ read = "json" }, { split = "body.lines" }, { set = { "body.seen" = "true" } }, { gather = "split" }]
once = "{body.id}"
to = ["south"]

[route.moves]
from = { http = "POST /moves" }
do = [{ read = "json" }, { resequence = "{body.id}", gap = "1h" }]
once = "{body.id}"
to = ["queue"]

[route.news]
from = { http = "POST /news" }
do = [{ read = "json" }]
once = "{body.id}"
duplicate = "drop"
to = ["topic:news.made"]
[route.readers]
from = { topic = "news.*", name = "readers" }
to = ["north"]
[route.archive]
from = { topic = "news.made" }
to = ["south"]

[route.called]
from = { http = "POST /called", reply = { from = "clerk", timeout = "8s", late = "deliver" } }
do = [{ read = "json" }, { ask = ["route:price"], with = "{body.n}", into = "body.told" }, { write = "json" }]
once = "{body.id}"
to = ["clerk"]
[route.price]
from = { route = true }
do = [
  { read = "json" },
  { set = { "body" = '{"n": body}' } },
  { enrich = "oracle", with = "{body.n}", into = "body.said" },
  { reply = '{ {"price": body.said.twice} }' },
]

[route.bookings]
from = { http = "POST /bookings" }
do = [{ read = "json" }, { saga = [{ ask = "stock", undo = "unstock" }, { ask = "bank" }], bad = "dead" }]
once = "{body.id}"
to = ["north"]

[route.scans]
from = { http = "POST /scans" }
do = [{ read = "json" }, { store_body_over = "64B" }]
once = "{body.id}"
to = ["route:whole"]
[route.whole]
from = { route = true }
do = [{ fetch_body = true }]
to = ["south"]

[route.compared]
from = { http = "POST /compared" }
do = [{ read = "json" }]
once = "{body.id}"
to = ["rivals"]

[route.branches]
from = { http = "POST /branches" }
do = [{ read = "json" }]
once = "{body.id}"
to = ["north", { target = "south", do = [{ set = { "body.sum" = "body.price * 2" } }, { write = "json" }] }]

[route.mended]
from = { http = "POST /mended" }
do = [
  { read = "json" },
  { cases = [
    { when = 'has(body.land)', do = [{ set = { "body.country" = "body.land" } }, { remove = ["body.land"] }] },
    { otherwise = true, do = [] },
  ] },
  { repair = "place@1", set = { "body.country" = 'body.country.upperAscii()' } },
  { loop = [{ set = { "body.left" = "body.left - 1" } }], while = 'body.left > 0', most = 5 },
  { loop = "jobs", into = "body.job", while = '!body.job.ready', every = "20ms", most = 900 },
  { python = "stamping:stamp" },
  { write = "json" },
  { run = ["/usr/bin/tr", "~", "-"], timeout = "10s" },
  { delay = "200ms" },
]
once = "{body.id}"
to = ["lists"]
"""
FILES = {
    "lookups/colours.csv": "rest,colour\n0,red\n1,blue\n",
    "lookups/ways.csv": 'rest,to\n0,"north,south"\n1,either\n2,south\n',
    "contracts/place@1.json": '{"type": "object", "properties": {"country": {"enum": ["DE", "AT"]}}}',
    "adapters/stamping.py": "def stamp(message):\n    return message.with_body({**message.body, 'stamp': '~'})\n",
}

Made = tuple[list[Any], list[tuple[str, Any]]]
"""What is posted, and what must arrive: each with its target."""
PARTS = 3
"""Lines of a message that is split and made whole again."""


def table(addresses: Mapping[str, str]) -> str:
    """The part of the configuration, with the addresses of the peers."""
    sections = [
        f'[target.{name}]\nhttp = "POST {addresses[peer]}/in"\nid_header = "Idempotency-Key"\n{MORE.get(name, "")}\n'
        for name, peer in TARGETS.items()
    ]
    return "".join(sections) + CONFIG


def peers_of(target: str) -> set[str]:
    """The peers that may take the deliveries of a target."""
    return GROUPS.get(target) or {TARGETS[target]}


def _asked(number: int) -> Made:
    body = {"id": f"a{number}", "n": number}
    way = ("north,south", "either", "south")[number % 3]
    look = {"rest": str(number % 2), "colour": ("red", "blue")[number % 2]}
    known = {"look": look, "said": {"oracle": {"twice": 2 * number}}}
    whole = {**body, **known, "way": {"to": way}}
    return [body], [("lab", body), ("oracle", number), *((name, whole) for name in way.split(","))]


def _slips(number: int) -> Made:
    names = ["north", "south"] if number % 2 else ["south", "north"]
    body = {"id": f"s{number}", "slip": ",".join(names)}
    return [body], [(name, body) for name in names]


def _lines(number: int) -> Made:
    lines = [{"id": f"l{number}-{line}", "group": f"l{number}"} for line in range(3)]
    return lines, [("north", lines)]


def _wholes(number: int) -> Made:
    lines = [{"id": f"w{number}-{line}"} for line in range(PARTS)]
    return [{"id": f"w{number}", "lines": lines}], [("south", [{**line, "seen": True} for line in lines])]


def _moves(number: int) -> Made:
    moves = [{"id": move, "stream": "a"} for move in range(4 * number - 3, 4 * number + 1)]
    return random.Random(number).sample(moves, 4), [("queue", move) for move in moves]


def _to(name: str, *targets: str) -> Callable[[int], Made]:
    """The same bytes for each of these."""

    def made(number: int) -> Made:
        body = {"id": f"{name}{number}", "pages": "x" * (number % 3 * 50)}
        return [body], [(target, body) for target in targets]

    return made


def _called(number: int) -> Made:
    body = {"id": f"c{number}", "n": -number}
    reported = {**body, "told": {"route:price": {"price": -2 * number}}}
    return [body], [("oracle", -number), ("clerk", reported)]


def _bookings(number: int) -> Made:
    """The bank refuses every third one."""
    body = {"id": f"b{number}", "refused": number % 3 == 0}
    return [body], [(name, body) for name in ("stock", "bank", "unstock" if body["refused"] else "north")]


def _branches(number: int) -> Made:
    """Every third one has no price, and only one of two targets can get it."""
    body = {"id": f"m{number}", **({"price": number} if number % 3 else {})}
    return [body], [("north", body), *([("south", {**body, "sum": 2 * number})] if number % 3 else [])]


def _mended(number: int) -> Made:
    body = {"id": f"r{number}", "left": number % 4, ("land", "country")[number % 2]: ("de", "AT")[number // 2 % 2]}
    mended = {"id": body["id"], "left": 0, "country": ("DE", "AT")[number // 2 % 2]}
    return [body], [("lists", {**mended, "job": {"ready": True}, "stamp": "-"})]


FLOWS: Mapping[str, Callable[[int], Made]] = {
    "asked": _asked,
    "slips": _slips,
    "lines": _lines,
    "wholes": _wholes,
    "moves": _moves,
    "news": _to("n", "north", "south"),
    "called": _called,
    "bookings": _bookings,
    "scans": _to("d", "south"),
    "compared": _to("v", "rivals", "south"),
    "branches": _branches,
    "mended": _mended,
}
HELD: Sequence[tuple[str, str]] = (("bookings", "dead"), ("branches", "quarantined"))
"""Routes of which every third message waits for a person in the end, and in which state."""
