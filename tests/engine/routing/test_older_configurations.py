"""A message is planned by the configuration that accepted it, with its stylesheets, contracts and lookups (R11)."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from esb.clock import SystemClock, VirtualClock
from esb.config.loader import load
from esb.config.locations import restore_config
from esb.engine.bus import open_bus
from esb.engine.staged.splitter import Splitter
from esb.engine.store.outbox.engine_queries import message_state
from esb.engine.store.records import NewBody
from esb.message.message import Headers, Message
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

CONFIG = """
esb = 2
[bus]
data = "var"
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[lookup.names]
csv = "names.csv"
key = "nr"
value = "name"
[route.r]
from = { memory = "r" }
do = [{ read = "json" }, { check = "order@1" }, { set = { "body.to" = 'lookup("names", 1)' } }, { write = "xml", root = "o" },
      { xslt = "maps/o.xsl" }]
to = ["out"]
"""
SHEET = """<xsl:stylesheet version="1.0" xmlns:xsl="http://www.w3.org/1999/XSL/Transform">
<xsl:include href="names.xsl"/><xsl:template match="/"><VERSION to="{/o/to}"><xsl:call-template name="n"/></VERSION>
</xsl:template></xsl:stylesheet>"""
NAMES = """<xsl:stylesheet version="1.0" xmlns:xsl="http://www.w3.org/1999/XSL/Transform">
<xsl:template name="n">NAME</xsl:template></xsl:stylesheet>"""


def write(folder: Path, version: str, needed: str) -> Path:
    for name in ("maps", "contracts", "lookups"):
        (folder / name).mkdir(exist_ok=True)
    (folder / "maps" / "o.xsl").write_text(SHEET.replace("VERSION", version))
    (folder / "maps" / "names.xsl").write_text(NAMES.replace("NAME", version))
    (folder / "contracts" / "order@1.json").write_text(f'{{"type": "object", "required": ["{needed}"]}}')
    (folder / "lookups" / "names.csv").write_text(f"nr,name\n1,{version}\n")
    (folder / "routes.toml").write_text(CONFIG)
    return folder / "routes.toml"


def planned(planner: object, body: bytes) -> tuple[str, str]:
    message = Message(
        uid="0199c0de-0000-7000-8000-000000000001", route="r", accepted_at=0.0, body=body, raw=body, headers=Headers()
    )
    new = planner.plan(message, NewBody(data=body, size=len(body), media=""), may_refuse=False).message  # type: ignore[attr-defined]
    given = new.deliveries[0].body.data.decode() if new.deliveries else ""
    return new.state, given


@pytest.mark.slow
async def test_an_older_configuration_is_built_with_its_own_stylesheets_contracts_and_lookups_r11_r20(
    tmp_path: Path,
) -> None:
    registry = load_plugins()
    config = load(write(tmp_path, "old", "id"), registry)
    async with open_bus(config, registry, clock=SystemClock(), durable=False):
        pass
    changed = load(write(tmp_path, "new", "number"), registry)
    assert changed.hash != config.hash
    async with open_bus(changed, registry, clock=SystemClock(), durable=False) as bus:
        older = await bus.planners.planner("r", config.hash)
        state, given = planned(older, b'{"id": 1}')
        assert state == "open"
        assert '<old to="old">old</old>' in given
        assert planned(older, b'{"number": 1}')[0] == "quarantined"
        state, given = planned(await bus.planners.planner("r", changed.hash), b'{"number": 1}')
        assert '<new to="new">new</new>' in given


async def test_an_older_configuration_is_built_with_the_environment_it_ran_in_r11(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    registry = load_plugins()
    file = write(tmp_path, "here", "id")
    overlay = tmp_path / "routes.prod.toml"
    overlay.write_text(
        """[route.r]\ndo = [{ read = "json" }, { set = { "body.to" = "'there'" } }, { write = "json" }]"""
    )
    monkeypatch.setenv("ESB_ENV", "prod")
    config = load(file, registry)
    async with open_bus(config, registry, clock=SystemClock(), durable=False):
        pass
    overlay.unlink()
    monkeypatch.delenv("ESB_ENV")
    async with open_bus(load(file, registry), registry, clock=SystemClock(), durable=False) as bus:
        assert planned(await bus.planners.planner("r", config.hash), b'{"id": 1}') == ("open", '{"id":1,"to":"there"}')


@pytest.mark.slow
async def test_a_lack_of_file_descriptors_sets_no_message_of_an_older_configuration_aside_r11(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = 'esb = 2\n[defaults]\nowner = "t"\n[target.out]\nmemory = "out"\n[route.r]\nfrom = { memory = "old" }\n'
    text += 'do = [{ read = "csv" }, { split = "rows" }, { write = "json" }]\nto = ["out"]\n'
    registry, clock = load_plugins(), VirtualClock()

    async def never(splitter: Splitter) -> None:
        await asyncio.Event().wait()

    with monkeypatch.context() as patch:
        patch.setattr(Splitter, "run", never)
        config = load(write_config(tmp_path, text, {}), registry)
        async with open_config_harness(config, registry, tmp_path, clock=clock) as bus:
            sent = await bus.send("r", "a\n1\n")
    short = [1, 1]

    def unpack(*given: Any) -> Any:
        if short:
            short.pop()
            raise OSError(24, "Too many open files")
        return restore_config(*given)

    monkeypatch.setattr("esb.config.with_plugins.restore_config", unpack)
    config = load(write_config(tmp_path, text + "[var]\nx = 1\n", {}), registry)
    async with open_config_harness(config, registry, tmp_path, clock=clock) as bus:
        await bus.advance(10)
        state = await bus.bus.store.read(message_state, sent.id)
        assert state is not None
        assert state.state == "split"
        assert bus.targets["out"].bodies == [b'{"a":"1"}']
