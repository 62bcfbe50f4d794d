"""The actions that a page offers for some held items. `esb.admin.held.actions` decides which can work."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.held.actions import OVERWRITING_HOLDS, HeldAction, list_actions
from esb.admin.held.dead_letter_commands import HeldList, HeldRow
from esb.admin.serializers import GroupJson, HeldItemJson
from esb.features.page.held_selection import HeldSelection
from esb.features.page.page_part import Correction, list_parts
from esb.features.page.visit import Visit
from esb.groups import group_by

MAX_SHOWN: Final = 50
"""Causes, and items, on one page."""
MAX_SEARCHED: Final = 10
"""Causes on one page whose example is planned again, to find a table that lacks a row."""


class Offer(Struct, frozen=True, kw_only=True):
    """The actions for `count` items. Correct opens the item `example`, unless a feature has a `correction`."""

    selection: HeldSelection
    count: int
    example: str
    actions: Sequence[HeldAction]
    advised: HeldAction | None
    hold: str = ""
    rule: str = ""
    correction: Correction | None = None

    @property
    def overwrites(self) -> bool:
        return self.hold in OVERWRITING_HOLDS


def make_offer(
    selection: HeldSelection, members: Sequence[GroupJson | HeldItemJson], count: int, example: str
) -> Offer:
    """The actions that work for all members. Send anyway passes one rule or doubt, so it needs a common cause."""
    first = members[0]
    if len({(item["group"], item.get("hold")) for item in members}) > 1:
        may_try = all("hold" in item and "try-again" in list_actions(item["hold"]) for item in members)
        common: list[HeldAction] = ["try-again", "discard"] if may_try else ["discard"]
        return Offer(selection=selection, count=count, example=example, actions=common, advised=None)
    hold = first.get("hold", "")
    if hold == "replaced" and count > len(members) and first.get("outdated") != count:
        hold = "failed"  # the example of this group is outdated, but others are not
    actions = list_actions(hold)
    return Offer(
        selection=selection,
        count=count,
        example=example,
        actions=actions,
        advised=actions[0],
        hold=hold,
        rule=first.get("waivable", ""),
    )


async def with_correction(visit: Visit, offer: Offer) -> Offer:
    """Lets Correct lead to the place that a feature knows, such as the table that lacks a row."""
    if not offer.hold or offer.advised not in ("correct", "try-again") or "correct" not in offer.actions:
        return offer
    for part in list_parts():
        correction = await part.held_correction(visit, offer.example) if part.held_correction else None
        if correction is not None:
            return replace(offer, correction=correction, advised="correct")
    return offer


async def offer_causes(visit: Visit, selection: HeldSelection, groups: Sequence[GroupJson]) -> list[Offer]:
    """One offer for each cause."""
    offers = [make_offer(selection.of_cause(group), [group], group["count"], group["example"]) for group in groups]
    searched = [await with_correction(visit, offer) for offer in offers[:MAX_SEARCHED]]
    return searched + offers[MAX_SEARCHED:]


async def offer_items(visit: Visit, kind: str, items: Sequence[HeldItemJson]) -> Offer:
    """One offer for exactly these items."""
    ids = [item["id"] for item in items]
    offer = make_offer(HeldSelection(kind, {"ids": ids}), items, count=len(ids), example=ids[0])
    return await with_correction(visit, offer)


async def needs_consent(visit: Visit, selection: HeldSelection, *, as_stored: bool) -> bool:
    """Whether a replay of these items would pass a doubt, as Send anyway does. A newer value is guarded in any case."""
    found = await visit.get(HeldList, "/held/{kind}", **selection.parameters, limit=MAX_SHOWN, answers="1")
    members: list[GroupJson | HeldRow] = [*found["groups"], *found["deliveries"], *found["messages"]]
    doubted = [item for item in members if item.get("hold") == "doubted" and item["target"]]
    if any(as_stored or item.get("edited") for item in doubted):
        return True
    holds = {item.get("hold", "") for item in members} - OVERWRITING_HOLDS
    return any("try-again" not in list_actions(hold) for hold in holds)


async def offer_messages(visit: Visit, ids: Sequence[str]) -> list[tuple[list[HeldRow], Offer]]:
    """The held items of these messages by cause, each cause with its offer."""
    if not ids:
        return []
    found = await visit.get(HeldList, "/held/{kind}", kind="held", ids=list(ids[:MAX_SHOWN]), answers="1")
    causes = group_by([*found["messages"], *found["deliveries"]], lambda item: (item["group"], item.get("hold")))
    return [(items, await offer_items(visit, "held", items)) for items in causes.values()]
