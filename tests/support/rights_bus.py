"""A bus with a marked value behind each right, and a user for each set of rights."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from support.table_bus import TableBus, open_table_bus
from support.users import limited_user, user_section

from esb import Delivery, Rejected, Unavailable
from esb.testing.harness import Harness

PAYLOAD, SIDE, CLEAR, MISSING = "Qzpayload7", "Qzside7", "Qzclear7", "Qzmissing7"
"""In a message of the route `orders`, in one of `side`, behind a token, and the key of a row that a message lacks."""
ROW, RULE, CASE, SECRET = "Qzrow7", "Qzrule7", "Qzcase7", "Qzsecret7"
"""In a lookup, a decision table and a routing table that only their editors may read; and the value of a secret."""
PROTECTED = "Qzprotected7"
"""In a field that a step tokenizes. It is also in each kind of key, in a URL, a file name and a routing table."""
ALL_RIGHTS = '"replay", "edit", "pause", "apply", "approve"'
PAYLOADS = {PAYLOAD, SIDE, CLEAR, MISSING, PROTECTED}
TABLES = {ROW, RULE, CASE, PROTECTED}
USERS = {
    "nils": (user_section("nils", "editor"), set()),
    "abe": (user_section("abe", "editor"), TABLES),
    "edda": (user_section("edda", "editor"), {MISSING, *TABLES}),
    "emil": (user_section("emil", "editor", True), PAYLOADS | TABLES),
    "vera": (user_section("vera", "viewer"), set()),
    "vito": (user_section("vito", "viewer", True), PAYLOADS),
    "otto": (user_section("otto", "operator"), set()),
    "paula": (user_section("paula", "operator", True), PAYLOADS),
    "rita": (limited_user("rita", f'"*" = [{ALL_RIGHTS}]'), set()),
    "sid": (limited_user("sid", f'"*" = [{ALL_RIGHTS}], side = ["payloads"]'), {SIDE}),
    "adam": (user_section("adam", "admin"), {MISSING, *TABLES}),
    "ada": (user_section("ada", "admin", True), PAYLOADS | TABLES),
}
"""The section of each user, and the marks that the user may see."""
CONFIG = """esb = 2
[bus]
admin = "127.0.0.1:1"
hide = ["patient"]
[defaults]
owner = "ops"
safe_to_repeat = true
[secrets]
field-key = "file:field-key"
hmac_shop = "file:shop-key"
[lookup.plants]
csv = "plants.csv"
key = "code"
value = "plant"
editors = ["edda", "emil"]
approvers = ["abe"]
[lookup.wards]
csv = "wards.csv"
key = "patient"
value = "ward"
editors = ["edda", "emil", "abe"]
[decision.terms]
csv = "terms.csv"
when = { patient = "body.patient" }
editors = ["edda", "emil", "abe"]
[retry.once]
permanent = { attempts = 1 }
[target.erp]
memory = "erp"
retry = "once"
do = [{ write = "json" }]
[target.bank]
memory = "bank"
do = [{ write = "json" }]
[target.shop]
http = "POST http://127.0.0.1:1/{body.plant}?key={secret:hmac_shop}"
do = [{ write = "json" }]
[target.lab]
memory = "lab"
do = [{ tokenize = ["body.insured.no"] }, { write = "json" }]
[target.clinic]
http = "POST http://127.0.0.1:1/{body.insured.no}"
order_by = "{body.insured.no}"
do = [{ write = "json" }]
[target.archive]
file = "archive"
name = "{body.insured.no}-{message.id}.json"
retry = "once"
do = [{ write = "json" }]
[route.visits]
from = { memory = "visits" }
keys = { insured = "{body.insured.no}", visit = "{body.no}" }
once = "{body.insured.no}/{body.no}"
duplicate = "park"
order_by = "{body.insured.no}"
do = [{ read = "json" }]
cases = { table = "insured.csv", on = "body.insured.no", editors = ["edda", "emil", "abe"] }
[route.orders]
from = { memory = "orders" }
keys = { order = "{body.no}" }
do = [{ read = "json" }, { set = { "body.plant" = 'lookup("plants", body.code)' } }]
to = ["erp", "shop"]
[route.side]
from = { memory = "side" }
do = [{ read = "json" }]
to = ["erp", "route:back"]
[route.out]
from = { memory = "out" }
do = [{ read = "json" }, { tokenize = ["body.who"] }]
to = ["bank"]
[route.back]
from = [{ memory = "back" }, { route = true }]
do = [{ read = "json" }, { decrypt = ["body.who"] }, { check = "person@1", if = "has(body.n)" }]
bad = "reply 422"
to = ["bank"]
[route.signs]
from = { memory = "signs" }
do = [{ read = "json" }, { set = { "body.sign" = 'hmac(raw, "secret:hmac_shop")' } }]
to = ["bank"]
[route.wards]
from = { memory = "wards" }
do = [{ read = "json" }, { set = { "body.ward" = 'lookup("wards", body.patient)' } }]
to = ["bank"]
[route.terms]
from = { memory = "terms" }
do = [{ read = "json" }, { decide = "terms", into = "body.terms" }]
to = ["bank"]
[route.cases]
from = { memory = "cases" }
do = [{ read = "json" }]
cases = { table = "partners.csv", on = "body.patient", editors = ["edda", "emil", "abe"] }
""" + "".join(section for section, _ in USERS.values())
FILES = {
    "field-key": b"a-key-that-only-this-test-ever-uses-0123",
    "shop-key": SECRET.encode(),
    "contracts/person@1.toml": b'[field]\nwho = { type = "int" }\nn = {}\n',
    "lookups/plants.csv": b"code,plant\nB,Bonn\nS,{secret:hmac_shop}\n",
    "lookups/wards.csv": f"patient,ward\nann,{ROW}\n".encode(),
    "lookups/terms.csv": f"patient,note\nann,{RULE}\n".encode(),
    "lookups/insured.csv": f"key,to\n{PROTECTED},lab clinic archive\n".encode(),
    "lookups/partners.csv": f"key,to\n{CASE},bank\nann,bank\n".encode(),
}


def _name_address(error: type[Exception], delivery: Delivery) -> None:
    raise error(f"cannot reach {' '.join(delivery.values.values())}")


async def _send_visits(harness: Harness) -> None:
    """Sends a visit, one that waits for it, and a repeat."""
    harness.targets["clinic"].answer(*[partial(_name_address, Unavailable)] * 100)
    harness.targets["archive"].answer(partial(_name_address, Rejected))
    for no in ("V-1", "V-2", "V-2"):
        await harness.send("visits", json.dumps({"insured": {"no": PROTECTED}, "no": no}))
        await harness.settled()


@asynccontextmanager
async def rights_bus(folder: Path) -> AsyncIterator[tuple[TableBus, str]]:
    """The bus with its messages, and the token of `CLEAR`."""
    async with open_table_bus(folder, CONFIG, FILES) as bus:
        harness = bus.harness
        harness.targets["erp"].answer(*[Rejected("no", evidence=b"no")] * 100)
        await harness.send("out", json.dumps({"who": CLEAR}))
        for no in range(7):
            await harness.send("orders", json.dumps({"no": no, "code": "B", "note": PAYLOAD}))
        await harness.send("orders", json.dumps({"no": 7, "code": MISSING}))
        await harness.send("cases", json.dumps({"patient": CASE}))
        await harness.send("cases", json.dumps({"patient": "ann"}))
        await harness.send("side", json.dumps({"note": SIDE}))
        await _send_visits(harness)
        await harness.settled()
        yield bus, json.loads(harness.targets["bank"].bodies[0])["who"]
