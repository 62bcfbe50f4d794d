"""Small stylesheets, and a configuration with one route around them."""

import asyncio
from collections.abc import Mapping
from pathlib import Path

from esb.cli.authoring.check import check_config
from esb.engine.store.outbox.engine_queries import message_state
from esb.errors import Problem
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_harness

XSL = 'xmlns:xsl="http://www.w3.org/1999/XSL/Transform"'
ORDER = "<Order><Line><Sku>A</Sku></Line><Line><Sku>B</Sku></Line></Order>"
STEP = '{ xslt = "maps/o.xsl" }'


def module(content: str, version: str = "3.0", attributes: str = "") -> str:
    namespaces = f'{XSL} xmlns:xs="http://www.w3.org/2001/XMLSchema" exclude-result-prefixes="xs" {attributes}'
    return f'<xsl:stylesheet version="{version}" {namespaces}>{content}</xsl:stylesheet>'


def sheet(body: str, version: str = "3.0", top: str = '<xsl:output method="text"/>', attributes: str = "") -> str:
    return module(f'{top}<xsl:template match="/">{body}</xsl:template>', version, attributes)


def value_of(expression: str) -> str:
    return f'<xsl:value-of select="{expression}"/>'


def config(steps: str = STEP, bus: str = "", target: str = "") -> str:
    return f"""esb = 2
[bus]
{bus}
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "{{message.id}}"
{target}
[route.r]
from = {{ http = "POST /r" }}
do = [{steps}]
to = ["out"]
"""


async def outcome(bus: Harness, body: str | bytes, **headers: str) -> bytes | str:
    """The delivered body, or the reason why the message was quarantined."""
    accepted = await bus.send("r", body, headers=headers)
    await bus.settled()
    state = await bus.bus.store.read(message_state, accepted.id)
    assert state is not None
    return state.reason if state.state == "quarantined" else bus.targets["out"].bodies[-1]


async def transformed(
    text: str, body: str | bytes = ORDER, files: Mapping[str, str] = {}, routes: str = config()
) -> bytes | str:
    async with open_harness(routes, files={"maps/o.xsl": text, **files}) as bus:
        return await outcome(bus, body)


def write_files(folder: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


async def checked(folder: Path, routes: str, files: Mapping[str, str]) -> list[Problem]:
    """The problems that `esb check` finds."""
    write_files(folder, {"routes.toml": routes, **files})
    return (await asyncio.to_thread(check_config, folder / "routes.toml", load_plugins()))[1]
