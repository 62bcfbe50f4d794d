"""The traffic before and after a change, and the result by which each kind of memory shows."""

from collections.abc import Collection
from typing import Any

from support.memory.partners import OLD_PRICE, STUCK_ORDER, Partners
from support.memory.site import Site
from support.waiting import until

NEW_PRICE = 14
PAYMENTS = range(13)
"""Enough keys for each worker to own some."""
POLLED = ("ledger", "crm", "desk")

AFTER_A_RESTART = {
    "positions": {"ledger": [1, 2, 5, 6], "crm": [1, 2, 5, 6], "desk": [1, 2, 5, 6]},
    "source IDs": {"ledger": [3, 4], "crm": [3, 4], "desk": [3, 4]},
    "once keys": {"payments": list(PAYMENTS), "rows": [0, 1, 2, 3], "orders": [0]},
    "order": [1, 2],
    "groups": {"gathered": [[1, 2, 3]], "resequenced": [1, 2, 3, 4, 5]},
    "waiting": 1,
    "held": [1],
    "newest values": [NEW_PRICE, NEW_PRICE],
    "pauses": {"target": [], "route": []},
    "counters": [1, 2, 3],
}


def read_cells(partners: Partners) -> dict[str, Any]:
    """Records 3 and 4 are the newest at the change. A poll reads them again, and knows them only by their source IDs."""
    polled = {target: sorted(partners.list_ids(target)) for target in POLLED}
    return {
        "positions": {target: [it for it in ids if it not in (3, 4)] for target, ids in polled.items()},
        "source IDs": {target: [it for it in ids if it in (3, 4)] for target, ids in polled.items()},
        "once keys": {
            "payments": sorted(partners.list_ids("bank")),
            "rows": sorted(partners.list_ids("books")),
            "orders": partners.list_versions("z"),
        },
        "order": partners.list_versions("a"),
        "groups": {
            "gathered": [[line["id"] for line in order] for order in partners.taken["packer"]],
            "resequenced": partners.list_ids("journal"),
        },
        "waiting": partners.taken["wms"].count(STUCK_ORDER),
        "held": partners.list_ids("refunds"),
        "newest values": [body["price"] for body in partners.taken["shop"]],
        "pauses": {"target": partners.list_ids("mailer"), "route": partners.list_ids("importer")},
        "counters": sorted(body["number"] for body in partners.taken["archive"]),
    }


async def fill_memory(site: Site) -> None:
    for number, day in enumerate(["2026-05-01", "2026-05-02", "2026-05-03", "2026-05-03"], start=1):
        site.partners.add_records(number, day)
    site.drop_file("monday", range(3))
    await site.command("pause", "target", "mailer", "--reason", "stocktaking")
    await site.command("pause", "route", "imports", "--reason", "stocktaking")
    await _post_keyed(site, PAYMENTS[:-1])
    await site.post("/orders", **STUCK_ORDER)
    await _post_numbered(site, lines=[1, 2], events=[1, 2, 4], numbers=[1, 2], returns=[1], letters=[1])
    await site.post("/prices", sku="a", price=OLD_PRICE)
    await site.post("/prices", sku="a", price=NEW_PRICE)
    await site.post("/prices", sku="b", price=OLD_PRICE)
    await wait_for_ids(site, ledger=4, crm=4, desk=4, books=2, archive=2, journal=2)
    await until(lambda: _has_quarantined(site), pause=0.2)
    await wait_for_deliveries(site, but="wms")


async def let_overlap_pass(site: Site) -> None:
    """A source reads the records of its last polls again, however old they are. All sources poll equally often."""
    polls = site.partners.polls
    await until(lambda: site.partners.polls > polls + 4)


async def send_first_news(site: Site) -> None:
    """Brings a record and a payment of the second day forward, for a configuration that runs only in between."""
    site.partners.add_records(5, "2026-06-01")
    await _post_keyed(site, PAYMENTS[-1:])
    await wait_for_ids(site, ledger=5, crm=5, desk=5)
    await wait_for_deliveries(site, but="wms")


async def repeat_and_continue(site: Site) -> None:
    """The order of customer y is sent last. When it arrives, the second order of a has had its chance to overtake."""
    site.partners.add_records(5, "2026-06-01")
    site.partners.add_records(6, "2026-06-02")
    site.drop_file("tuesday", range(4))
    await _post_keyed(site, PAYMENTS)
    await site.post("/orders", customer="a", version=2)
    await _post_numbered(site, lines=[3], events=[5, 3], numbers=[3], letters=[2])
    await site.post("/prices", sku="b", price=NEW_PRICE)
    await site.try_post("/imports", id=1)
    await site.post("/orders", customer="y", version=1)
    await until(lambda: site.partners.list_versions("y"))
    await wait_for_ids(site, ledger=6, crm=6, desk=6, books=3)
    await wait_for_deliveries(site, but="wms")


async def repair_and_release(site: Site) -> None:
    """The command ends with 1, because it leaves the old prices alone."""
    site.partners.is_repaired = True
    await site.try_command("held", "release", "--all")


async def _post_keyed(site: Site, payments: range) -> None:
    for number in payments:
        await site.post("/payments", id=number, customer="p")
    await site.post("/orders", customer="z", version=0)


async def _post_numbered(site: Site, **ids_by_path: Collection[int]) -> None:
    for path, ids in ids_by_path.items():
        for number in ids:
            await site.post(f"/{path}", id=number, order="A")


async def _has_quarantined(site: Site) -> bool:
    return bool((await site.read("/held/quarantine"))["groups"])


async def wait_for_ids(site: Site, **by_target: int) -> None:
    def have_arrived() -> bool:
        return all(number in site.partners.list_ids(target) for target, number in by_target.items())

    await until(have_arrived, f"the targets have {by_target}")


async def wait_for_deliveries(site: Site, but: str = "") -> None:
    """Waits for all targets that can deliver, apart from one by its first name."""

    def is_busy(target: dict[str, Any]) -> bool:
        is_blocked = target["paused"] or target["gone"] or target["name"].removesuffix("_de") == but
        return not is_blocked and bool(target["waiting"] or target["in_broker"])

    async def is_idle() -> bool:
        return not any(map(is_busy, (await site.read("/status"))["targets"]))

    await until(is_idle, pause=0.3)
