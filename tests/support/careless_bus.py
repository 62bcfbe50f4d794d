"""A bus in which each kind of step, target and source puts a value of the message into its error, without quotes."""

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from support.table_bus import TableBus, open_table_bus
from support.users import USERS, limited_user, user_section

from esb import MaybeSent, Rejected, Throttled, Unauthorized, Unavailable
from esb.config.tools.error_pages import MANUAL
from esb.plugin.targets import NotAttempted, Occupied

VALUE = "Qzconfidential"
MESSAGE_CODES = sorted(page.stem for page in (MANUAL / "reference" / "errors").glob("M*.md"))
TEXT = f"{VALUE}.json went astray"
TARGET_ERRORS: dict[str, Exception] = {
    **{kind.__name__.lower(): kind(TEXT) for kind in (Rejected, Unavailable, Throttled, Unauthorized, MaybeSent)},
    **{kind.__name__.lower(): kind(TEXT) for kind in (NotAttempted, Occupied, ValueError)},
}
PLUGIN = """
from contextlib import nullcontext

from msgspec import Struct

from esb import Component, MessageError, Problem, hook


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    main: str


class Careless:
    def apply(self, message):
        code, text = message.body["code"], message.body["name"] + ".json went astray"
        if not code:
            raise ValueError(text)
        raise MessageError(text, code=code, errors=[Problem(code, text, text, place="body.name")] * 2)


@hook
def esb_steps():
    return [Component(kind="step", name="careless", about="fails", options=Options, main="main",
                      open=lambda options, context: nullcontext(Careless()), example="{ careless = 'x' }")]
"""
ROUTES = """esb = 2
[bus]
plugins = "plugins"
[defaults]
owner = "ops"
[retry.park]
unknown = { as = "park" }
[route.steps]
from = { memory = "steps" }
do = [{ read = "json" }, { careless = "x" }]
to = ["rejected"]
[route.asks]
from = { memory = "asks" }
do = [{ read = "json" }, { enrich = "rejected", with = "{body.name}", into = "body.a", only_reads = true }]
to = ["rejected"]
[route.rows]
from = { memory = "rows" }
do = [{ read = "json" }, { split = "body.lines", carry = { name = "body.name" } }, { set = { "body.n" = "int(body.n)" } }]
to = ["rejected"]
[route.targets]
from = { memory = "targets" }
do = [{ read = "json" }]
"""
TARGETS = "".join(f'[target.{name}]\nmemory = "{name}"\nretry = "park"\n' for name in TARGET_ERRORS)
CONFIG = f"{ROUTES}to = {json.dumps(list(TARGET_ERRORS))}\n{TARGETS}{USERS}"
CONFIG += user_section("adam", "admin") + limited_user("sid", '"*" = ["replay"]')


@asynccontextmanager
async def open_careless_bus(folder: Path, codes: Sequence[str]) -> AsyncIterator[TableBus]:
    """The step fails once with each of the `codes`. Each target has failed until it is paused or waits."""
    async with open_table_bus(folder, CONFIG, {"plugins/careless.py": PLUGIN.encode()}) as bus:
        harness = bus.harness
        for name, error in TARGET_ERRORS.items():
            harness.targets[name].answer(*[error] * 200)
        for code in ("", *codes):
            await harness.send("steps", json.dumps({"code": code, "name": VALUE}))
        await harness.send("rows", json.dumps({"name": VALUE, "lines": [{"n": VALUE}]}))
        await harness.send("asks", json.dumps({"name": VALUE}))
        for _ in range(3):
            await harness.send("targets", json.dumps({"name": VALUE}))
            await harness.advance(1)
        harness.bus.services.health("route.steps", "degraded", TEXT, "D501")
        harness.bus.services.health("target.valueerror", "down", TEXT)
        yield bus
