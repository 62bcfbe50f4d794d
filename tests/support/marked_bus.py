"""A bus whose messages have marked hidden values: in many formats and encodings, and with each fate."""

import base64
import gzip
import json
import re
import sqlite3
import zlib
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from urllib.parse import quote, urlencode

import msgspec
from support.http_peer import ask
from support.ports import free_port
from support.users import USERS
from support.waiting import until
from support.workbooks import workbook

from esb import Delivery, Rejected, Reply, Unavailable, quoted
from esb.admin.changes import applying as config_versions
from esb.admin.store import message_queries
from esb.config.loader import load
from esb.config.with_plugins import load_config_plugins
from esb.testing.harness import Harness, open_config_harness

CONFIG = """
esb = 2
[bus]
http = "127.0.0.1:HTTP_PORT"
admin = "127.0.0.1:ADMIN_PORT"
plugins = "code"
hide = ["patient", "serial"]
[defaults]
owner = "tests@example.org"
safe_to_repeat = true
[retry.once]
permanent = { attempts = 1 }
[target.refuses]
file = "out"
name = "to_{body.who}.json"
retry = "once"
[target.takes]
file = "taken"
name = "to_{body.who}.json"
[target.busy]
memory = "busy"
[target.ward]
memory = "ward"
[target.faulty]
memory = "faulty"
[target.table]
sql = "sqlite:shop.db"
table = "visits"
retry = "once"
[map.renamed]
who = "body.patient"
[steps.on]
do = [{ log = "{body}" }, { map = "renamed" }, { log = "for {body.who}" }, { write = "json" }]
[route.json]
from = { http = "POST /json/{serial}" }
do = [{ read = "json" }, { check = "visit@1" }, { use = "on" }]
keys = { who = "{body.patient}" }
to = ["refuses", "takes", "busy", "faulty", "table"]
[route.form]
from = { http = "POST /form" }
do = [{ read = "form" }, { use = "on" }]
to = ["refuses", "takes"]
[route.packed]
from = { memory = "packed" }
do = [{ read = "msgpack" }, { use = "on" }]
to = ["refuses", "takes"]
[route.yaml]
from = { memory = "yaml" }
do = [{ read = "yaml" }, { use = "on" }]
to = ["refuses", "takes"]
[route.fixed]
from = { memory = "fixed" }
do = [{ read = "fixed", layout = "layout.toml" }, { split = "rows" }, { use = "on" }]
to = ["refuses", "takes"]
[route.csv]
from = { memory = "csv" }
do = [{ read = "csv", encoding = "utf-16" }, { split = "rows" }, { use = "on" }]
to = ["refuses", "takes"]
[route.sheet]
from = { memory = "sheet" }
do = [{ read = "xlsx", types = { serial = "int" } }, { split = "rows" }, { use = "on" }]
to = ["refuses"]
[route.admissions]
from = { memory = "admissions" }
to = ["ward"]
[route.unread]
from = { memory = "unread" }
to = ["busy"]
[route.number]
from = { file = "in", settled = "0s" }
do = [{ read = "msgpack" }, { map = "renamed" }, { set = { "body.n" = "int(body.who)" } }, { write = "json" }]
to = ["takes"]
[route.python]
from = { memory = "python" }
do = [{ read = "json" }, { python = "rules:fail" }]
to = ["busy"]
[target.clinic]
file = "clinic"
name = "{body.insured}.json"
order_by = "{body.insured}"
do = [{ write = "json" }]
[route.insured]
from = { memory = "insured" }
keys = { member = "{body.insured}" }
once = "{body.insured}/{body.n}"
duplicate = "park"
order_by = "{body.insured}"
do = [{ read = "json" }]
cases = { table = "insured.csv", on = "body.insured" }
to = [{ target = "lab", do = [{ map = "member" }, { hash = ["body.number"] }, { write = "json" }] }]
[map.member]
number = "body.insured"
[target.lab]
memory = "lab"
[secrets]
field-key = "file:field-key"
[route.rows]
from = { sql = "sqlite:shop.db", table = "people", growing = "serial", key = "serial", every = "10s" }
do = [{ read = "json" }, { use = "on" }]
to = ["takes"]
"""
PROTECTED = "Thornbury"
"""A value that a step hashes under another name, and the key of a routing table. Only bodies and that table show it."""
FILES = {
    "field-key": "a-key-that-only-this-test-ever-uses-0123",
    "lookups/insured.csv": f"key,to\n{PROTECTED},clinic\n",
    "contracts/visit@1.toml": '[field]\npatient = { length = "..5", severity = "warn" }\n',
    "layout.toml": '[[field]]\nname = "patient"\nwidth = 40\n',
    "code/rules.py": "def fail(message):\n    return int(message.body['patient'])\n",
}
PAYLOAD = "Wrenfield"
"""A value that is not hidden. Only users with the right to see payloads get it."""
_MARK = re.compile(r"qz[a-z]{3,}7|samsa", re.IGNORECASE)


def marked(name: str) -> str:
    """A value that each format has to escape. Its mark says where it was planted."""
    return f"Jörg Qz{name}7 O'Samsa & Co"


def marks_in(text: str, pattern: re.Pattern[str] = _MARK) -> set[str]:
    """The marks in a text, also within Base64, gzip and UTF-16."""
    return {mark for view in (text, *_decoded(text)) for mark in pattern.findall(view)}


def _decoded(text: str) -> Iterator[str]:
    for word in re.findall(r"[A-Za-z0-9+/]{24,}", text):
        data = base64.b64decode(word[: len(word) // 4 * 4])
        with suppress(OSError, EOFError, ValueError, zlib.error):
            data = gzip.decompress(base64.b64decode(word + "=="[: -len(word) % 4])) if data[:1] == b"\x1f" else data
        yield data.replace(b"\0", b"").decode("latin-1")


def _repeat(delivery: Delivery) -> str:
    """The value of a delivery in the spellings of several partners."""
    who = json.loads(delivery.content or b"{}")["who"]
    spellings = [
        who,
        who.upper(),
        quote(who),
        json.dumps(who),
        repr(who.encode()),
        base64.b64encode(who.encode()).decode(),
    ]
    return f"no {' | '.join(spellings)} | {who[:21]}..."


def _refuse(delivery: Delivery) -> None:
    raise Rejected(_repeat(delivery), evidence=_repeat(delivery).encode())


def _wait(delivery: Delivery) -> None:
    said = _repeat(delivery) if delivery.route == "json" else "no room"
    raise Unavailable(said, evidence=said.encode())


def _name_patient(delivery: Delivery) -> None:
    """Refuses in the words of the target `mllp`: for good at first, then for the moment."""
    error = Rejected if delivery.content == PAYLOAD.encode() else Unavailable
    raise error(f"AR: {quoted(f'no bed for {PAYLOAD}')}", evidence=f"MSA|AR|1|no bed for {PAYLOAD}".encode())


def _name_file(delivery: Delivery) -> None:
    raise Unavailable(f"cannot write {' '.join(delivery.values.values())}")


def _fail(delivery: Delivery) -> None:
    raise ValueError(_repeat(delivery))


def _write_files(folder: Path, http: int, admin: int, change: Callable[[str], str]) -> None:
    config = change(CONFIG.replace("HTTP_PORT", str(http)).replace("ADMIN_PORT", str(admin)) + USERS)
    for name, text in {**FILES, "routes.toml": config}.items():
        (folder / name).parent.mkdir(mode=0o755, exist_ok=True)
        (folder / name).write_text(text)
    (folder / "in").mkdir()
    (folder / "in" / "visit.bin").write_bytes(msgspec.msgpack.encode({"patient": marked("file")}))
    with closing(sqlite3.connect(folder / "shop.db")) as db, db:
        db.execute("CREATE TABLE visits (who INTEGER) STRICT")
        db.execute("CREATE TABLE people (serial TEXT PRIMARY KEY, patient TEXT)")
        db.execute("INSERT INTO people VALUES (?, ?)", (marked("position"), marked("row")))


async def _plant(bus: Harness, port: int) -> None:
    inner = json.dumps({"patient": marked("inner")})
    large = {"document": "x " * 40_000, "patient": marked("large")}
    nested = {"patient": marked("json"), "text": inner, "data": base64.b64encode(inner.encode()).decode()}
    query = urlencode({"token": marked("token"), "user[patient]": marked("query")})
    for body in (large, nested):
        call = f"POST /json/{quote(marked('path'))}?{query}"
        referer = f"https://shop.example.org/?{urlencode({'patient': marked('header')})}"
        assert (await ask(port, call, json.dumps(body).encode(), x_page=referer))[0] == 202
    part = '--B\r\nContent-Disposition: form-data; name="{}"{}\r\n\r\n{}\r\n'
    parts = part.format("patient", "", marked("part")) + part.format("photo", '; filename="a.png"', "\0")
    for body in (f"{parts}--B--\r\n", urlencode({"patient": marked("pair")})):
        media = "multipart/form-data; boundary=B" if "--B" in body else "application/x-www-form-urlencoded"
        assert (await ask(port, "POST /form", body.encode().replace(b"\0", b"\x89PNG\0"), content_type=media))[0] == 202
    await bus.send("packed", msgspec.msgpack.encode({"patient": marked("packed")}))
    await bus.send("yaml", f"patient: {marked('yaml')}\nward: 7\n")
    await bus.send("fixed", f"{marked('fixed'):40}\n")
    await bus.send("csv", f"ward,patient\r\n7,{marked('wide')}\r\n".encode("utf-16"))
    await bus.send("unread", gzip.compress(json.dumps({"patient": marked("gzip")}).encode()))
    rows = [["patient", "serial"], [marked("cell"), 7], [marked("cell"), marked("fault")]]
    await bus.send("sheet", workbook(rows))
    for n in (1, 2, 1):
        await bus.send("insured", json.dumps({"insured": PROTECTED, "n": n}))
    await bus.send("admissions", PAYLOAD)
    await bus.send("admissions", f"{PAYLOAD} again")
    mail = {"subject": f"About {marked('python')}", "left_out": [f"{marked('python')}.pdf: it does not match"]}
    await bus.send("python", json.dumps({"patient": marked("python")}), about=mail)


@asynccontextmanager
async def marked_bus(
    folder: Path, admin: int, change: Callable[[str], str] = str
) -> AsyncIterator[tuple[Harness, list[str]]]:
    """The bus and the ids of its messages. Its sources and its database are real; `admin` is the port of its users.
    `change` edits the text of its configuration."""
    port = free_port()
    _write_files(folder, port, admin, change)
    registry = load_config_plugins(folder / "routes.toml")
    config = load(folder / "routes.toml", registry)
    async with open_config_harness(config, registry, folder, real=["table"], sources=True) as bus:
        await config_versions.begin(bus.bus)
        bus.targets["refuses"].answer(*[_refuse] * 100)
        bus.targets["busy"].answer(*[_wait] * 100)
        bus.targets["ward"].answer(*[_name_patient] * 100)
        bus.targets["clinic"].answer(*[_name_file] * 100)
        bus.targets["faulty"].answer(*[_fail] * 100)
        bus.targets["takes"].answer(*[lambda delivery: Reply(body=_repeat(delivery).encode())] * 100)
        await _plant(bus, port)

        async def has_polled() -> bool:
            await bus.advance(0.5)
            routes = {row.route for row in await bus.bus.store.query(message_queries.messages)}
            return "rows" in routes and not (folder / "in" / "visit.bin").exists()

        await until(has_polled)
        await bus.settled()
        yield bus, [row.uid for row in await bus.bus.store.query(message_queries.messages)]
