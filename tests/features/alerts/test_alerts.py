"""`[alert.*]` opens one incident for a cause, notifies once, and resolves it by itself."""

import json
import re
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from msgspec import convert
from support.certificates import Authority
from support.documents import blocks
from support.http_peer import Peer, answer, peer
from support.paths import ROOT
from support.servers.gnupg import gnupg

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import discard_held
from esb.admin.held.outdated_watch import OutdatedWatch
from esb.admin.monitoring.incidents import list_incidents
from esb.admin.monitoring.status import read_status
from esb.admin.operation.pauses import pause, resume
from esb.admin.store import disk_usage
from esb.cli.monitoring.status_problems import list_problems, needs_attention, next_command
from esb.clock import VirtualClock
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table
from esb.errors import Rejected, StoreError, Unavailable
from esb.features.alerts.endpoints import list_alerts
from esb.features.alerts.notification import Notification, compose_mail
from esb.features.alerts.watcher import AlertWatcher, group_reader
from esb.network.pem import not_after
from esb.testing.harness import RARE_MAINTENANCE_S, Harness, open_harness

CONFIG = """
esb = 2
[bus]
name = "plant"
time_zone = "Europe/Berlin"
page_url = "https://esb.example.org/"
[notify.ops]
webhook = "{url}/ops"
reasons = true
[notify.pager]
webhook = "{url}/pager"
[target.erp]
memory = "erp"
owner = "erp@example.org"
[target.shop]
memory = "shop"
owner = "shop@example.org"
[route.orders]
owner = "sales@example.org"
contact = "+49 30 1234"
runbook = "https://wiki.example.org/orders"
from = {{ memory = "orders" }}
do = [{{ read = "json" }}]
to = ["erp"]
[route.prices]
owner = "shop@example.org"
review_by = 2025-06-20
from = {{ memory = "prices" }}
to = ["shop"]
[alert.main]
notify = ["ops"]
{alert}
"""
AT_ONCE = '\nfor = "0"\nresolve_after = "0"'
MINUTE, HOUR, DAY = 60, 3600, 86400


def moment(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


class Watched:
    """A bus whose alerts are checked by hand. The clock jumps: nothing happens in between."""

    def __init__(self, harness: Harness, hook: Peer) -> None:
        self.harness, self.hook, self.bus = harness, hook, harness.bus
        self.control = create_control_bus(harness.bus)
        self.restart()

    def restart(self) -> None:
        self.watcher = AlertWatcher(self.bus, group_reader(self.bus))

    async def check(self, after: float = 0) -> list[Any]:
        """The notifications of one check; `to` is the channel."""
        self.harness.clock.advance(after)
        await self.harness.settled()
        before = len(self.hook.seen)
        await self.watcher.check()
        return [{**json.loads(item.body), "to": item.line.split()[1][1:]} for item in self.hook.seen[before:]]

    async def events(self, after: float = 0) -> list[str]:
        return sorted(f"{item['to']} {item['event']} {item['subject']}" for item in await self.check(after))

    async def send(self, *script: Any, route: str = "orders", body: str = "{}") -> None:
        self.harness.targets["erp" if route == "orders" else "shop"].answer(*script)
        await self.harness.send(route, body)
        await self.harness.settled()

    async def discard(self, kind: str) -> None:
        await discard_held(self.control, {"kind": kind, "all": True, "reason": "test"})

    async def book(self, *hours: tuple[str, int]) -> None:
        """Messages of orders in the accounting, as if they had been delivered and pruned."""
        rows = [(int(moment(at) // HOUR), entry, n) for at, n in hours for entry in ("accepted", "done", "pruned done")]
        statement = "INSERT INTO account VALUES ('messages', 'orders', ?, ?, ?)"
        await self.bus.store.write(lambda transaction: transaction.db.executemany(statement, rows))


@asynccontextmanager
async def watched(alert: str, start: str = "2025-06-16T10:00+02:00", **options: Any) -> AsyncIterator[Watched]:
    async with peer() as hook:
        text = CONFIG.format(url=hook.url(""), alert=alert)
        async with open_harness(text, clock=VirtualClock(moment(start)), sources=True, **options) as harness:
            harness.bus.maintenance.interval_s = RARE_MAINTENANCE_S * 10_000
            yield Watched(harness, hook)


@pytest.mark.slow
async def test_a_target_that_is_down_is_one_incident_with_owner_next_step_and_link_and_resolves_itself() -> None:
    async with watched('down = true\nage = "5m"\nerrors = "10%"\nminimum = 1\nover = "2m"') as bus:
        assert await bus.check() == []
        await bus.send("down for 10m")
        assert await bus.check() == [], "it has not held for a minute"
        (opened,) = await bus.check(MINUTE)
        assert (opened["event"], opened["subject"], opened["severity"]) == ("opened", "target.erp", "failing")
        assert opened["title"].startswith("Target erp fails (D411 ")
        assert opened["next"] == "esb waiting --target erp"
        assert opened["link"] == "https://esb.example.org/ui/targets/erp"
        assert opened["owners"] == ["sales@example.org", "erp@example.org"]
        assert [(item["contact"], item["runbook"]) for item in opened["routes"]] == [
            ("+49 30 1234", "https://wiki.example.org/orders")
        ]
        assert await bus.check(5 * MINUTE) + await bus.check(MINUTE) == []
        status = await read_status(bus.control, {})
        (shown,) = status["alerts"]
        assert "A delivery to erp has waited for more than 5m" in shown["also"]
        assert any(opened["incident"] in line and "notified: ops" in line for line in list_problems(status))
        assert [item.component for item in list_incidents(status)] == ["target.erp"], "the page has the cause once"
        await bus.harness.run_until_done(HOUR)
        assert await bus.check() + await bus.check(2 * MINUTE) == [], "the error rate has just fallen"
        (resolved,) = await bus.check(MINUTE)
        assert (resolved["event"], resolved["incident"]) == ("resolved", opened["incident"])
        assert not needs_attention(await read_status(bus.control, {}))
        assert (await list_alerts(bus.control, {}))["incidents"] == []
        assert [item["name"] for item in (await list_alerts(bus.control, {"all": "1"}))["incidents"]] == [shown["name"]]


@pytest.mark.slow
async def test_repeats_are_folded_until_a_reminder_an_escalation_or_something_worse() -> None:
    alert = 'dead = 1\ndown = true\nrepeat = "4h"\nescalate = { after = "30m", notify = ["pager"] }'
    async with watched(alert + AT_ONCE) as bus:
        await bus.send(422)
        await bus.send(422)
        assert await bus.events() == ["ops opened target.erp"]
        assert await bus.events(29 * MINUTE) == []
        assert await bus.events(MINUTE) == ["pager escalated target.erp"]
        (reminder,) = await bus.check(3.5 * HOUR)
        assert (reminder["to"], reminder["event"]) == ("ops", "reminder")
        assert reminder["title"] == "Target erp has held deliveries (dead): 2"
        await bus.send("down")
        assert await bus.events() == ["ops worsened target.erp", "pager worsened target.erp"]
        await bus.harness.run_until_done(MINUTE)
        assert await bus.events() == []
        await bus.discard("dead")
        assert await bus.events() == ["ops resolved target.erp", "pager resolved target.erp"]


@pytest.mark.parametrize(
    ("escalation", "notified"), [("", ("ops", "pager")), ('escalate = { after = "1h", notify = ["pager"] }', ("ops",))]
)
async def test_an_alert_without_notify_has_all_channels_but_those_of_its_escalation(
    escalation: str, notified: tuple[str, ...]
) -> None:
    async with open_harness(
        CONFIG.format(url="http://127.0.0.1:1", alert=f"dead = 1\n[alert.all]\ndead = 1\n{escalation}")
    ) as bus:
        assert bus.bus.config.alerts["all"].spec.notify == notified


@pytest.mark.slow
async def test_a_condition_that_flaps_stays_one_incident() -> None:
    async with watched('quarantined = 1\nfor = "0"') as bus:
        await bus.send(body="{")
        assert await bus.events() == ["ops opened route.orders"]
        for _ in range(3):
            await bus.discard("quarantine")
            assert await bus.events(40) == []
            await bus.send(body="{")
            assert await bus.events(40) == []


async def test_a_notification_has_no_text_of_a_message_or_a_response_but_the_words_of_a_refusal() -> None:
    async with watched("down = true\ndead = 1\nquarantined = 1\nproblems = true" + AT_ONCE) as bus:
        await bus.send(body='{"name": Huber}')
        await bus.send(Rejected("Huber is unknown"), body='{"name": "Huber"}')
        await bus.send(Unavailable("Huber cannot be saved"), route="prices")
        bus.bus.services.health("route.prices", "down", "cannot read Huber.csv")
        assert "Huber" in json.dumps(await read_status(bus.control, {}))
        sent = await bus.check()
        assert sorted(item["subject"] for item in sent) == [
            "route.orders",
            "source.prices",
            "target.erp",
            "target.shop",
        ]
        assert [reason for item in sent for reason in item.pop("reasons", ())] == ["Huber is unknown"]
        assert "Huber" not in json.dumps(sent)


async def test_a_pause_does_not_resolve_a_target_that_was_down() -> None:
    async with watched("down = true" + AT_ONCE) as bus:
        await bus.send("down")
        assert await bus.events() == ["ops opened target.erp"]
        for name in ("erp", "shop"):
            await pause(bus.control, {"scope": "target", "name": name, "reason": "repair"})
        assert await bus.events(HOUR) == []
        await resume(bus.control, {"scope": "target", "name": "erp"})
        assert await bus.events(MINUTE) == ["ops resolved target.erp"]


@pytest.mark.slow
async def test_the_error_rate_needs_enough_attempts_and_survives_a_restart() -> None:
    async with watched('errors = "20%"\nminimum = 5' + AT_ONCE) as bus:
        await bus.check()
        for script in (422, 422, "ok", "ok"):
            await bus.send(script)
        assert await bus.check(15) == []
        await bus.send("ok")
        (opened,) = await bus.check(15)
        assert opened["title"] == "Target erp: 2 of 5 attempts failed within 10m"
        bus.restart()
        assert await bus.events(15) == []
        assert await bus.events(10 * MINUTE) == ["ops resolved target.erp"]


@pytest.mark.slow
async def test_a_notification_that_is_not_accepted_is_a_problem_and_is_sent_again_in_order_after_a_restart() -> None:
    async with watched("dead = 1" + AT_ONCE) as bus:
        bus.hook.script += [answer(500), answer(302, location="/pager")]
        await bus.send(422)
        (first,) = await bus.check()
        await bus.discard("dead")
        assert await bus.check(1) == [], "the end waits behind the beginning"
        status = await read_status(bus.control, {})
        assert needs_attention(status)
        assert [line for line in list_problems(status) if "notify.ops is down" in line and "status 500" in line]
        assert [item["id"] for item in await bus.check(5)] == [first["id"]]
        bus.restart()
        assert await bus.check(9) == []
        again, resolved = await bus.check(1)
        assert (again["id"], resolved["event"]) == (first["id"], "resolved")
        assert not needs_attention(await read_status(bus.control, {}))


async def test_a_notification_that_is_always_refused_holds_up_no_other() -> None:
    async with watched("dead = 1" + AT_ONCE) as bus:
        bus.hook.script += [answer(400), answer(), answer(400)]
        await bus.send(422)
        await bus.check()
        await bus.send(422, route="prices")
        assert [item["subject"] for item in await bus.check(HOUR)] == ["target.shop", "target.erp"]


async def test_the_page_shows_a_target_that_fails_and_has_old_deliveries_once() -> None:
    async with watched('age = "1m"' + AT_ONCE) as bus:
        await bus.send("down for 1h")
        assert await bus.events(2 * MINUTE) == ["ops opened target.erp"]
        assert [item.title for item in list_incidents(await read_status(bus.control, {}))] == ["Target erp fails"]


@pytest.mark.slow
async def test_an_alert_notifies_once_while_the_store_cannot_be_written(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(change: Any) -> None:
        raise StoreError("the disk is full")

    async with watched('disk_free = "1000000000GB"' + AT_ONCE) as bus:
        with monkeypatch.context() as patch:
            patch.setattr(bus.bus.store, "write", refuse)
            assert await bus.events() + await bus.events(1) == ["ops opened store"]
        assert await bus.events(1) == []
        assert [item["subject"] for item in (await read_status(bus.control, {}))["alerts"]] == ["store"]


@pytest.mark.slow
async def test_checks_that_fail_for_minutes_are_an_incident_and_resolve_no_other() -> None:
    async def unreadable(path: str) -> Any:
        raise StoreError("the store cannot be read")

    async with watched("dead = 1" + AT_ONCE) as bus:
        await bus.send(422)
        await bus.check()
        for _ in range(2):  # the second watcher finds the incident of the first
            bus.watcher = AlertWatcher(bus.bus, unreadable)
            for seconds in (0, 5 * MINUTE, MINUTE):
                with pytest.raises(StoreError):
                    await bus.check(seconds)
            titles = [json.loads(item.body)["title"] for item in bus.hook.seen]
            assert titles == ["Target erp has held deliveries (dead): 1", "The alerts cannot be checked"]
        bus.restart()
        assert await bus.events() == ["ops resolved alerts"]


@pytest.mark.slow
async def test_a_missing_member_resolves_nothing_until_a_delivery_shows_that_the_target_works() -> None:
    async with watched("dead = 1\ndown = true" + AT_ONCE) as bus:
        await bus.send(422)
        await bus.send("down", route="prices")
        await bus.check()
        await bus.discard("dead")
        await bus.harness.run_until_done(MINUTE)

        async def without_a_worker(path: str) -> Any:
            return {
                **await group_reader(bus.bus)(path),
                "absent": [{"name": "worker 2", "state": "silent", "since": None}],
            }

        bus.watcher = AlertWatcher(bus.bus, without_a_worker)
        assert await bus.events(HOUR) == []
        await bus.send(route="prices")
        assert await bus.events(15) == ["ops resolved target.shop"]


async def test_a_dead_node_and_a_lost_broker_are_one_incident_each() -> None:
    async with watched("down = true\nproblems = true" + AT_ONCE) as bus:

        async def in_trouble(path: str) -> Any:
            found = await group_reader(bus.bus)(path)
            halt = {"kind": "broker", "why": "no broker", "type": "esb nodes", "since": None, "until": None}
            halt |= {"advice": "", "do": "", "remedies": []}
            return found | {
                "targets": [{**item, "halt": halt} for item in found.get("targets", ())],
                "problems": [{"component": "node b", "state": "down", "reason": "silent"}],
                "absent": [{"name": "node b", "state": "silent", "since": None}],
                "alone": True,
            }

        bus.watcher = AlertWatcher(bus.bus, in_trouble)
        sent = await bus.check()
        assert sorted(item["subject"] for item in sent) == ["broker", "nodes"]
        assert all(item["title"] not in item["also"] for item in sent)


@pytest.mark.slow
async def test_an_alert_and_a_channel_get_only_their_routes_and_owners() -> None:
    more = '\n[alert.team]\ndead = 1\nnotify = ["team"]' + AT_ONCE
    async with watched('dead = 1\nroutes = ["orders"]' + AT_ONCE) as bus:
        team = f'\n[notify.team]\nwebhook = "{bus.hook.url("/team")}"\nowners = ["shop@example.org"]'
        plain = bus.bus.config.file.read_text()
        await bus.harness.apply_config(plain + more + team)
        await bus.send(422)
        await bus.send(422, route="prices")
        assert await bus.events() == ["ops opened target.erp", "team opened target.shop"]
        await bus.harness.apply_config(plain)
        assert await bus.events() == []
        assert [item["subject"] for item in (await read_status(bus.control, {}))["alerts"]] == ["target.erp"]


@pytest.mark.slow
async def test_silence_counts_only_within_the_hours_of_a_feed() -> None:
    alert = 'routes = ["orders"]\nsilent = "2h"\nwindow = "Mon-Fri 08:00-18:00"\nexcept = "closed.txt"' + AT_ONCE
    async with watched(alert, "2025-06-06T17:00+02:00", files={"lookups/closed.txt": "2025-06-09 Whit Monday"}) as bus:
        await bus.send()
        assert await bus.check() + await bus.check(DAY) + await bus.check(2 * DAY) == []
        assert await bus.check(16 * HOUR - 1) == [], "Tuesday, 08:59:59"
        (opened,) = await bus.check(2)
        assert opened["title"] == "Route orders has had no message for 2h within Mon-Fri 08:00-18:00"
        status = await read_status(bus.control, {})
        assert needs_attention(status)
        assert next_command(status) == "esb messages --route orders"
        assert [item.component for item in list_incidents(status)] == ["source.orders"]
        assert await bus.events(12 * HOUR) == [], "the evening does not resolve it"
        await bus.send()
        assert await bus.events() == ["ops resolved source.orders"]


async def test_a_feed_that_never_began_is_silent() -> None:
    async with watched('routes = ["orders"]\nsilent = "1h"' + AT_ONCE) as bus:
        assert await bus.events() + await bus.events(HOUR) == []
        assert await bus.events(1) == ["ops opened source.orders"]
        bus.restart()
        assert await bus.events() == [], "a restart is no message"
        await bus.send()
        assert await bus.events() == ["ops resolved source.orders"]


async def test_a_restart_does_not_resolve_a_silence_of_which_the_store_knows_only_the_hour() -> None:
    async with watched('routes = ["orders"]\nsilent = "10m"' + AT_ONCE) as bus:
        await bus.book(("2025-06-16T10:00+02:00", 1))
        assert await bus.events() + await bus.events(11 * MINUTE) == ["ops opened source.orders"]
        bus.restart()
        assert await bus.events() + await bus.events(11 * MINUTE) == []


MONDAYS = [("2025-03-10T09:00+01:00", 100), ("2025-03-17T09:00+01:00", 900), ("2025-03-24T09:00+01:00", 110)]
"""Before the change to summer time. The route has no message in any other hour."""


@pytest.mark.slow
@pytest.mark.parametrize(("count", "is_unusual"), [(0, True), (54, True), (56, False), (160, False), (170, True)])
async def test_the_volume_is_compared_with_the_same_local_hour_of_other_weeks(count: int, is_unusual: bool) -> None:
    async with watched('volume = "50%"' + AT_ONCE, "2025-03-31T10:05+02:00") as bus:
        await bus.book(*MONDAYS, ("2025-03-31T09:00+02:00", count))
        title = f"Route orders had {count} messages in the hour from 09:00; other weeks had 110"
        assert [item["title"] for item in await bus.check()] == [title] * is_unusual


@pytest.mark.slow
async def test_a_quiet_hour_neither_opens_nor_resolves_a_low_volume() -> None:
    async with watched('volume = "50%"' + AT_ONCE, "2025-03-31T09:05+02:00") as bus:
        await bus.book(*MONDAYS, ("2025-03-18T09:00+01:00", 50), ("2025-03-25T09:00+01:00", 50))
        await bus.book(("2025-03-11T09:00+01:00", 50))
        assert await bus.events() == []
        assert await bus.events(HOUR) == ["ops opened source.orders"]
        assert await bus.events(12 * HOUR) == []
        await bus.book(("2025-04-01T09:00+02:00", 45))
        assert await bus.events(12 * HOUR) == ["ops resolved source.orders"]


@pytest.mark.slow
@pytest.mark.parametrize(("weeks", "closed"), [(MONDAYS[2:], ""), (MONDAYS, "2025-03-31")])
async def test_the_volume_of_a_new_route_or_a_closed_day_is_not_judged(weeks: Any, closed: str) -> None:
    alert = 'volume = "50%"\nwindow = "Mon-Fri 08:00-18:00"\nexcept = "closed.txt"' + AT_ONCE
    async with watched(alert, "2025-03-31T10:05+02:00", files={"lookups/closed.txt": closed}) as bus:
        await bus.book(*weeks)
        assert await bus.events() == []


async def test_an_overdue_review_is_reported_to_the_owner() -> None:
    async with watched("review = true" + AT_ONCE) as bus:
        assert await bus.check(4 * DAY) == []
        (opened,) = await bus.check(DAY)
        assert opened["title"] == "The review of route prices was due on 2025-06-20"
        assert opened["owners"] == ["shop@example.org"]


async def test_a_disk_that_fills_is_reported_with_the_days_left() -> None:
    async with watched('disk = "7d"' + AT_ONCE) as bus:
        assert await bus.check() == []
        now, disk = bus.bus.clock.now(), shutil.disk_usage(bus.bus.config.data_folder)
        samples = [disk_usage.DiskSample(now - n * DAY, 0, disk.free + n * disk.free // 2, disk.total) for n in (2, 1)]
        await bus.bus.store.write(partial(disk_usage.save_samples, samples=samples))
        (opened,) = await bus.check()
        assert opened["title"].startswith("The disk of the store will be full in ")


@pytest.mark.gnupg
async def test_an_openpgp_key_is_reported_before_it_ends(tmp_path: Path) -> None:
    with gnupg() as partner:
        partner.new_key("short", ends="20800304T120000")
        (tmp_path / "bank.asc").write_text(partner.public("short"))
    route = '\n[route.bank]\nowner = "a@example.org"\nfrom = { memory = "bank" }\ndo = [{ pgp_verify = "secret:bank" }]\nto = ["erp"]'
    alert = f'certificate = "14d"{AT_ONCE}{route}\n[secrets]\nbank = "file:bank.asc"'
    async with watched(alert, "2080-02-10T10:00Z", folder=tmp_path) as bus:
        assert await bus.check() == []
        assert [item["title"] for item in await bus.check(10 * DAY)] == ["The key secret:bank ends on 2080-03-04"]


@pytest.mark.slow
async def test_a_certificate_is_reported_before_it_ends_and_when_it_has_ended(tmp_path: Path) -> None:
    pair = Authority(tmp_path).issue("esb", end=20 * DAY)
    ends = datetime.fromtimestamp(not_after(pair.cert.read_text()), UTC)
    start = (ends - timedelta(days=20)).isoformat()
    listener = f'\n[listener.partners]\nbind = "127.0.0.1:1"\ntls = {{ cert = "{pair.cert}", key = "{pair.key}" }}'
    async with watched('certificate = "14d"\nrepeat = "0"' + AT_ONCE + listener, start, folder=tmp_path) as bus:
        assert await bus.check() == []
        (soon,), (over,) = await bus.check(11 * DAY), await bus.check(14 * DAY)
        assert soon["title"] == f"The certificate esb.pem ends on {ends:%Y-%m-%d}"
        assert (over["event"], over["severity"], over["incident"]) == ("worsened", "failing", soon["incident"])


@pytest.mark.slow
@pytest.mark.parametrize("is_wanted", [True, False])
async def test_a_notification_has_the_words_of_a_refusal_and_the_incident_does_not_store_them(is_wanted: bool) -> None:
    quiet = '\n[notify.quiet]\nwebhook = "{url}/quiet"\n[alert.other]\nnotify = ["quiet"]\ndead = 1'
    async with peer() as hook:
        text = (CONFIG + quiet + AT_ONCE).format(url=hook.url(""), alert="dead = 1" + AT_ONCE)
        async with open_harness(text, sources=True) as harness:
            bus = Watched(harness, hook)
            await bus.send(Rejected("answered 400", evidence='{"error": "The period is closed."}'))
            sent = next(item for item in await bus.check() if item["to"] == ("ops" if is_wanted else "quiet"))
            assert sent["reasons"] == ['answered 400; it said "error: The period is closed."'] * is_wanted
            assert "period" not in str(await list_alerts(bus.control, {}))


async def test_a_notification_has_the_reason_of_a_refused_request_but_not_of_bad_data() -> None:
    asking = (
        """[{{ read = "json" }}, {{ set = {{ "body.n" = 'int(body.n)' }} }}, {{ ask = ["erp"], into = "local.a" }}]"""
    )
    config = CONFIG.replace('[{{ read = "json" }}]', asking)
    async with peer() as hook:
        text = config.format(url=hook.url(""), alert="quarantined = 1" + AT_ONCE)
        async with open_harness(text, sources=True) as harness:
            bus = Watched(harness, hook)
            await bus.send(body='{"n": "private"}')
            await bus.send(Rejected("the period is closed"), body='{"n": 1}')
            (sent,) = await bus.check()
            assert sent["reasons"] == ["0 of 1 answered (erp: the period is closed)"]


PRICES = """
[route.rows]
owner = "shop@example.org"
from = { memory = "rows" }
do = [{ read = "csv" }, { split = "rows" }, { map = "price" }, { write = "json" }]
to = ["shop"]
[map.price]
price = 'decimal(body.price)'
pack = 'int(body.pack)'
"""


async def drop(bus: Watched, name: str, text: str) -> list[Any]:
    await bus.harness.send("rows", text, about={"name": name, "path": f"in/{name}", "size": len(text)})
    return await bus.check(1)


@pytest.mark.slow
@pytest.mark.parametrize("key", ["held", "quarantined"])
async def test_each_new_cause_is_told_with_file_field_and_code_while_an_old_one_waits(key: str) -> None:
    async with watched(f"{key} = 1{AT_ONCE}{PRICES}") as bus:
        (opened,) = await drop(bus, "north.csv", "price,pack\non request,1\n")
        (cause,) = opened["causes"]
        assert (cause["file"], cause["field"], cause["code"]) == ("north.csv", "map.price.price", "M259")
        (later,) = await drop(bus, "east.csv", "price,pack\nask Huber,2\n")
        assert (later["event"], later["causes"][0]["file"]) == ("worsened", "east.csv")
        bus.restart()
        (worse,) = await drop(bus, "south.csv", "price,pack\n3,Huber\n")
        assert worse["event"] == "worsened"
        assert [(item["file"], item["count"]) for item in worse["causes"]] == [("south.csv", 1), ("east.csv", 2)]
        assert "Huber" not in json.dumps(worse)
        (broken,) = await drop(bus, "west.csv", "price,price\n1,1\n")
        assert (broken["causes"][0]["file"], broken["causes"][0]["code"][0]) == ("west.csv", "M")
        assert await bus.check(HOUR) == []


KEYED = """
[route.bills]
owner = "sales@example.org"
from = { memory = "bills" }
do = [{ read = "json" }]
keys = { bill = "{body.nr}", payer = "{body.iban}" }
to = ["shop"]
"""


async def refuse_bill(bus: Watched, number: int) -> None:
    await bus.send(422, route="bills", body=json.dumps({"nr": number, "iban": "DE02120300000000202051"}))


@pytest.mark.slow
async def test_each_later_failure_is_told_with_route_key_and_code_at_growing_intervals() -> None:
    async with watched(f"dead = 1{AT_ONCE}{KEYED}") as bus:
        await refuse_bill(bus, 1)
        (opened,) = await bus.check(1)
        mail = compose_mail(convert(opened, Notification), "esb@example.org", ["a@example.org"], "").get_content()
        assert re.search(r"Cause: 1 dead, route bills, bill 1, target.shop, D\d+ ", mail)
        assert "DE0212" not in json.dumps(opened)
        for number, pause_s in ((2, 0), (3, MINUTE), (4, 2 * MINUTE)):
            await refuse_bill(bus, number)
            assert not pause_s or await bus.check(pause_s - 1) == []
            (later,) = await bus.check(1)
            assert (later["event"], later["causes"][0]["key"].split(",")[0]) == ("worsened", f"bill {number}")
        assert await bus.check(HOUR) == []


@pytest.mark.slow
async def test_a_row_that_comes_again_is_no_later_failure_unless_both_stay_held() -> None:
    put = '\n[target.api]\nhttp = "PUT http://127.0.0.1:9/{body.nr}"\n'
    async with watched(f"dead = 1{AT_ONCE}{KEYED.replace('shop', 'api')}{put}") as bus:

        async def poll() -> list[str]:
            bus.harness.targets["api"].answer(422)
            await bus.harness.send("bills", '{"nr": 1, "iban": ""}')
            await bus.harness.settled()
            return await bus.events(1)

        assert await poll() == ["ops opened target.api"]
        assert await poll() == []
        await OutdatedWatch(bus.bus).check()
        assert await bus.events(MINUTE) == []
        assert await poll() == []
        assert await bus.events(1) == ["ops worsened target.api"]


@pytest.mark.slow
@pytest.mark.parametrize("visible", [0, 1])
@pytest.mark.parametrize("is_upgrade", [False, True])
async def test_the_items_of_a_worker_that_starts_later_are_no_later_failures(is_upgrade: bool, visible: int) -> None:
    async with watched(f"dead = 1{AT_ONCE}{KEYED}") as bus:

        async def without_a_worker(path: str) -> Any:
            found = await group_reader(bus.bus)(path)
            return found | {
                "targets": [{**item, "dead": min(item["dead"], visible)} for item in found.get("targets", ())],
                "causes": [{**item, "count": visible} for item in found.get("causes", ()) if visible],
                "absent": [{"name": "worker 2", "state": "silent", "since": None}],
            }

        await refuse_bill(bus, 1)
        await refuse_bill(bus, 2)
        assert await bus.events(1) == ["ops opened target.shop"]
        if is_upgrade:
            await bus.bus.store.write(forget_held_items)
        bus.watcher = AlertWatcher(bus.bus, without_a_worker)
        assert await bus.events(1) == []
        bus.restart()
        assert await bus.events(1) + await bus.events(1) == []
        await refuse_bill(bus, 3)
        assert await bus.events(1) == ["ops worsened target.shop"]


def forget_held_items(transaction: Transaction) -> None:
    """Gives the stored incidents the form of an earlier release."""
    for name, saved in cursor_table.read_all(transaction.db, "alert incidents").items():
        incident = json.loads(saved)
        for item in (*incident["findings"], *incident["notified"].values()):
            del item["held"]
        cursor_table.save(transaction.db, "alert incidents", name, json.dumps(incident).encode())


@pytest.mark.slow
async def test_held_watches_dead_letters_and_hides_a_hidden_value_in_the_name_of_a_file() -> None:
    async with watched(f"held = 2{AT_ONCE}{PRICES}") as bus:
        bus.harness.targets["shop"].answer("422", "422")
        assert await drop(bus, "a.csv", "price,pack\n1,1\n") == []
        (opened,) = await drop(bus, "for DE02120300000000202051.csv", "price,pack,iban\n1,1,DE02120300000000202051\n")
        (cause,) = opened["causes"]
        assert (opened["subject"], cause["condition"], cause["count"], cause["code"][0]) == (
            "target.shop",
            "dead",
            2,
            "D",
        )
        assert cause["file"].startswith("for ")
        assert "DE0212" not in json.dumps(opened)
        await bus.discard("dead")
        assert await bus.events() == ["ops resolved target.shop"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("routes", "events"),
    [
        (["orders", "confirmations"], []),
        (["confirmations", "orders", "confirmations"], []),
        (["orders"], ["mail opened route.pairs"]),
        (["orders", "orders"], ["mail opened route.pairs"]),
        (["confirmations"], ["mail opened route.pairs"]),
    ],
)
async def test_the_recipe_of_the_manual_alerts_when_a_confirmation_is_missing(
    routes: list[str], events: list[str]
) -> None:
    recipe = blocks(ROOT / "docs/tasks/patterns/missing-confirmation.md")[0].text
    mail = 'smtp = "smtp://mail.example.org:587"\nfrom = "esb@example.org"'
    assert mail in recipe
    async with peer() as hook, open_harness(recipe.replace(mail, f'webhook = "{hook.url("/mail")}"')) as harness:
        bus = Watched(harness, hook)
        for route in routes:
            await harness.send(route, '{"order": "A"}')
        await harness.settled()
        assert bool(harness.targets["supplier"].taken) == ("orders" in routes)
        assert await bus.events(3 * HOUR) + await bus.events(59 * MINUTE) == []
        assert await bus.events(2 * MINUTE) + await bus.events(2 * MINUTE) == events
        assert all(b"confirmation is missing" in request.body for request in hook.seen)


@pytest.mark.slow
async def test_an_incident_outlasts_a_rename_and_is_told_under_the_new_names() -> None:
    async with watched('held = 1\nroutes = ["orders"]' + AT_ONCE) as bus:
        await bus.send(Rejected("target erp is closed"))
        [opened] = await bus.check()
        text = bus.bus.config.file.read_text().replace('["orders"]', '["sales"]').replace('["erp"]', '["sap"]')
        text = text.replace("[route.orders]", '[route.sales]\nwas = "orders"')
        await bus.harness.apply_config(text.replace("[target.erp]", '[target.sap]\nwas = "erp"'))
        assert await bus.check(MINUTE) == []
        [reminder] = await bus.check(DAY)
        assert reminder["incident"] == opened["incident"]
        assert reminder["owners"] == opened["owners"]
        assert (reminder["subject"], reminder["routes"][0]["name"]) == ("target.sap", "sales")
        assert reminder["reasons"] == ["target erp is closed"]
        assert reminder["causes"] == [{**opened["causes"][0], "route": "sales"}]
        [listed] = (await group_reader(bus.bus)("/alerts"))["incidents"]
        assert "erp" not in json.dumps(listed)
