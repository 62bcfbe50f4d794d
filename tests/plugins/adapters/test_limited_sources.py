"""Each source over its quota, against the peer of its sample: the message stays with its sender, and comes later."""

import asyncio
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest
from esb_plugins.adapters.memory import delivered
from support.waiting import until

from esb.config.model import Config
from esb.engine.bus import open_bus
from esb.engine.reload import switch_config
from esb.plugin.registry import load_plugins
from esb.testing.plugin_checks.examples import Example

REGISTRY = load_plugins()
SOURCES = {
    name: item
    for (kind, name), item in REGISTRY.components.items()
    if kind == "source" and item.sample is not None and item.sample.source_peer is not None
}
TWINS = ("eventbridge", "ftp", "smb")
"""They hand over their messages by the code of `sqs` and `sftp`."""


@pytest.mark.slow
@pytest.mark.parametrize("name", [pytest.param(name, marks=[pytest.mark.soak] * (name in TWINS)) for name in SOURCES])
async def test_a_message_over_the_quota_is_not_confirmed_or_set_aside_and_the_bus_stays_ready(
    name: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    component, sample = SOURCES[name], SOURCES[name].sample
    second = sample.other or sample.body.replace(b"|1001|", b"|1002|")  # HL7 has an id
    far_from_midnight = "Asia/Tokyo" if datetime.now(UTC).hour in (0, 23) else "UTC"
    async with sample.source_peer(tmp_path) as peer:

        def configure(quota: str) -> Config:
            example = Example(component).change(sample.options).change(peer.options, peer.sections)
            example.change({"quota": quota}, {"bus": {"time_zone": far_from_midnight}})
            [route] = example.document["route"].values()
            example.document["target"] = {"sink": {"memory": str(tmp_path)}}
            example.document["route"] = {"limited": {"from": route["from"], "to": ["sink"]}}
            (tmp_path / "routes.toml").unlink(missing_ok=True)
            return example.load(tmp_path, REGISTRY)

        async def is_taken(body: bytes) -> bool:
            await until(lambda: name != "serial" or bus.services.open_connections.total())  # a closed line loses bytes
            with suppress(OSError):  # the source is still starting
                return await peer.send(body) == "yes"
            return False

        async with open_bus(configure("1/d"), REGISTRY, durable=False) as bus:
            await until(lambda: is_taken(sample.body))
            await until(lambda: delivered[str(tmp_path)])
            with pytest.MonkeyPatch.context() as patch:
                states: list[tuple[str, str]] = []
                patch.setattr(bus.services, "health", lambda _, state, reason, code="": states.append((state, reason)))
                sending = asyncio.ensure_future(peer.send(second))
                await until(lambda: "A631" in caplog.text)
                if is_refused := name in ("as2", "http", "mllp", "serial", "smtp", "soap", "tcp"):
                    assert await sending == ("later" if "later" in sample.verdicts else "no")
                await until(lambda: states or name != "imap")  # it reports at the end of its poll
                assert is_refused or not sending.done()
                assert [reason for state, reason in states if state != "up"] == []
            assert len(delivered[str(tmp_path)]) == 1
            await (await switch_config(bus, configure("2/d"), REGISTRY, {}))
            if is_refused:
                await until(lambda: is_taken(second))
            else:
                assert await sending == "yes"
            await until(lambda: len(delivered[str(tmp_path)]) == 2)
    del delivered[str(tmp_path)]
