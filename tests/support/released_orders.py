"""An order that is created and then not confirmed, and its repair."""

import json
from typing import Any

from support import held_items
from support.message_outcomes import balanced, fate

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held
from esb.engine.store.journal_chain import OperatorAction
from esb.plugin.targets import Reply
from esb.testing.harness import Harness

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[retry.short]
transient = { attempts = 1 }
[target.find]
http = "GET http://127.0.0.1:1/{body}"
[target.create]
http = "POST http://127.0.0.1:1/create"
retry = "short"
[target.cancel]
http = "POST http://127.0.0.1:1/cancel"
[target.confirm]
http = "POST http://127.0.0.1:1/confirm"
[target.out]
http = "POST http://127.0.0.1:1/out"
[route.r]
from = { http = "POST /r" }
do = [{ read = "json" }, STEPS]
to = ["out"]
"""
FIND = '{ enrich = "find", with = "{body.ref}", into = "local.found" }'
CREATE = '{ enrich = "create", with = "{body.ref} {uuid()} {now}", into = "local.order" }'
CONFIRM = '{ enrich = "confirm", with = "{body.note}", into = "local.confirmed" }'
CALL = '{ enrich = "route:NAME", with = "{body}", into = "local.NAME" }'
SAGA = '{ saga = [{ ask = "create", with = "{body.ref}"UNDO }, { ask = "confirm" }] }'
ORDER = {"ref": "A-1", "note": "first"}
ACT = OperatorAction(what="test")


def config_text(*steps: str, **called: str) -> str:
    routes = (
        f'[route.{name}]\nfrom = {{ route = true }}\ndo = [{{ read = "json" }}, {inner}, {{ reply = "yes" }}]\n'
        for name, inner in called.items()
    )
    return CONFIG.replace("STEPS", ", ".join(steps)) + "".join(routes)


def call(name: str) -> str:
    return CALL.replace("NAME", name)


def reply(value: Any = 7) -> Reply:
    return Reply(status=200, body=json.dumps({"id": value}).encode())


async def refused(bus: Harness, body: Any = ORDER) -> str:
    """Sends an order whose first confirmation is refused."""
    for name in ("find", "create"):
        bus.targets[name].answer(*[reply(number) for number in range(7, 17)])
    bus.targets["confirm"].answer("422", *[reply()] * 5)
    uid = (await bus.send("r", json.dumps(body))).id
    await bus.advance(60)
    return uid


async def release(bus: Harness, uid: str | None, kind: str = "quarantine", **more: Any) -> Any:
    which = {"all": True} if uid is None else {"ids": [uid]}
    response = await release_held(create_control_bus(bus.bus), {"kind": kind, **which, **more})
    await bus.advance(60)
    return response


async def correct(bus: Harness, uid: str, **fields: Any) -> None:
    await held_items.edit(bus.bus.store, uid, json.dumps(ORDER | fields).encode(), ACT)


def ids(bus: Harness, target: str) -> list[str]:
    return [item.id for item in bus.targets[target].received]


def counts(bus: Harness, *targets: str) -> list[int]:
    return [len(ids(bus, name)) for name in targets or ("create", "confirm", "out")]


async def is_finished(bus: Harness, uid: str) -> bool:
    held = [item for kind in ("quarantine", "dead") for item in await held_items.found(bus.bus.store, kind)]
    return (await fate(bus, uid))[0] == "done" and not held and await balanced(bus)
