"""A sender gets a periodic digest of its quarantined messages, also when the bus crashes meanwhile (R2)."""

import json
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from esb.admin.control_bus import ControlBus
from esb.admin.store_access import writable_access
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.errors import ConfigError, EsbError
from esb.features.quality.counters import QualityCounters
from esb.features.quality.endpoints import score_routes
from esb.features.quality.sender_digests import SenderDigests
from esb.plugin.registry import load_plugins
from esb.plugin.sources import Incoming
from esb.testing.harness import Harness, open_config_harness, open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
digests = "digests"
[target.erp]
memory = "erp"
[target.desk]
memory = "desk"
[route.orders]
from = { memory = "orders", sender = "x@example.org", digest = "1h" }
do = [{ read = "json" }, { check = "order@1" }]
to = ["erp"]
[route.others]
from = { memory = "others" }
do = [{ read = "json" }, { check = "order@1" }]
to = ["erp"]
[route.digests]
from = { route = true }
to = ["desk"]
"""
CONTRACT = """
[field]
id = { type = "text", required = true }
total = { range = "..100" }
name = { length = "..3", class = "pii" }
"""
HOUR = 3600.0


async def received_digests(bus: Harness) -> list[Any]:
    """The digests that the desk has received by now."""
    await bus.bus.parts[SenderDigests].send_due(bus.bus.config)
    await bus.settled()
    return [json.loads(item.body) for item in bus.targets["desk"].received]


@pytest.mark.slow
async def test_a_digest_names_each_quarantined_message_of_its_sender_once_and_nothing_else_r2(tmp_path: Path) -> None:
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / "order@1.toml").write_text(CONTRACT)
    (tmp_path / "routes.toml").write_text(CONFIG)
    registry, clock = load_plugins(), VirtualClock()
    config = load(tmp_path / "routes.toml", registry)
    clock.advance(HOUR - clock.now() % HOUR + 60)
    async with open_config_harness(config, registry, tmp_path, clock=clock) as bus:
        ids = [(await bus.send("orders", json.dumps({"id": "1", "total": total}))).id for total in range(101, 108)]
        ids.append((await bus.send("orders", '{"id": "1", "name": "Gregor"}')).id)
        await bus.send("orders", '{"id": "2"}')
        await bus.send("others", "{}")
        assert await received_digests(bus) == [], "its hour is not over"
    clock.advance(HOUR)
    async with open_config_harness(config, registry, tmp_path, clock=clock) as bus:
        [digest] = await received_digests(bus)
        assert (digest["sender"], digest["count"]) == ("x@example.org", 8)
        first, second = digest["groups"]
        assert (first["route"], first["rule"], first["count"], first["ids"]) == ("orders", "body.total", 7, ids[:5])
        assert (second["rule"], second["ids"]) == ("body.name", ids[7:])
        assert "Gregor" not in json.dumps(digest)
        assert len(await received_digests(bus)) == 1
    async with open_config_harness(config, registry, tmp_path, clock=clock) as bus:
        assert await received_digests(bus) == [], "it was told before the bus was started again"
        clock.advance(HOUR)
        assert await received_digests(bus) == [], "nothing is new"
        await bus.send("orders", "{}")
        clock.advance(HOUR)
        assert [digest["count"] for digest in await received_digests(bus)] == [1]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_digest_that_cannot_be_accepted_is_sent_later() -> None:
    async with open_harness(CONFIG, files={"contracts/order@1.toml": CONTRACT}) as bus:
        await bus.send("orders", "{}")
        bus.clock.advance(2 * HOUR)
        gone = replace(bus.bus.config, defaults=replace(bus.bus.config.defaults, digests="gone"))
        with pytest.raises(EsbError, match="the digest for x@example.org is not sent yet"):
            await bus.bus.parts[SenderDigests].send_due(gone)
        assert [digest["count"] for digest in await received_digests(bus)] == [1]


@pytest.mark.parametrize(
    ("before", "after", "output"),
    [
        ('digests = "digests"', "", "sender needs a route"),
        ('digests = "digests"', 'digests = "digest"', 'no route named "digest". Hint: did you mean "digests"?'),
    ],
)
async def test_a_sender_without_a_route_for_its_digest_is_an_error(before: str, after: str, output: str) -> None:
    config = CONFIG.replace(before, after)
    with pytest.raises(ConfigError, match="E711") as raised:
        async with open_harness(config, files={"contracts/order@1.toml": CONTRACT}):
            pass
    assert output in str(raised.value)


async def test_each_source_of_a_route_has_its_sender_its_digest_and_its_figures(tmp_path: Path) -> None:
    two = CONFIG.replace(
        'from = { memory = "orders", sender = "x@example.org", digest = "1h" }',
        'from = [{ memory = "orders", sender = "x@example.org", digest = "1h" }, '
        '{ memory = "more", sender = "y@example.org", digest = "1h" }]',
    )
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / "order@1.toml").write_text(CONTRACT)
    (tmp_path / "routes.toml").write_text(two)
    registry, clock = load_plugins(), VirtualClock()
    config = load(tmp_path / "routes.toml", registry)
    async with open_config_harness(config, registry, tmp_path, clock=clock) as bus:
        for name, bodies in {
            "route.orders": ["{}", '{"id": "1"}'],
            "route.orders.1": ["{}", "{}", '{"id": "2"}'],
        }.items():
            accept = bus.bus.inbound.acceptor_for_worker("orders", name)
            for body in bodies:
                await accept(Incoming(body=body.encode()))
        await bus.bus.parts[QualityCounters].save()  # the periodic job could come after the figures are read
        clock.advance(2 * HOUR)
        assert {item["sender"]: item["count"] for item in await received_digests(bus)} == {
            "x@example.org": 1,
            "y@example.org": 2,
        }
        control = ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)
        [orders] = [item for item in (await score_routes(control, {}))["routes"] if item["name"] == "orders"]
        figures = [[item[name] for name in ("name", "sender", "accepted", "quarantined")] for item in orders["sources"]]
        assert (orders["accepted"], orders["quarantined"]) == (5, 3)
        assert figures == [["route.orders", "x@example.org", 2, 1], ["route.orders.1", "y@example.org", 3, 2]]
        assert [item["rules"] for item in orders["sources"]] == [
            [{"name": "body.id", "count": 1}],
            [{"name": "body.id", "count": 2}],
        ]


async def test_a_message_from_another_route_is_attributed_to_no_source_of_this_route(tmp_path: Path) -> None:
    """Whichever source of its first route it came by."""
    handing = (
        CONFIG.replace(
            'from = { memory = "others" }\ndo = [{ read = "json" }, { check = "order@1" }]\nto = ["erp"]',
            'from = [{ memory = "others" }, { memory = "more" }, { memory = "most" }]\ndo = [{ read = "json" }]\nto = ["route:orders"]',
        )
        .replace('digest = "1h" }', 'digest = "1h" }, { route = true }]')
        .replace('from = { memory = "orders"', 'from = [{ memory = "orders"')
    )
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / "order@1.toml").write_text(CONTRACT)
    (tmp_path / "routes.toml").write_text(handing)
    registry, clock = load_plugins(), VirtualClock()
    config = load(tmp_path / "routes.toml", registry)
    async with open_config_harness(config, registry, tmp_path, clock=clock) as bus:
        await bus.bus.inbound.acceptor_for_worker("others", "route.others.2")(Incoming(body=b"{}"))
        await bus.settled()
        clock.advance(2 * HOUR)
        assert [(item["sender"], item["count"]) for item in await received_digests(bus)] == [("x@example.org", 1)]
        control = ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)
        names = {item["name"] for item in (await score_routes(control, {}))["routes"]}
        assert names == {"orders", "others", "digests"}
