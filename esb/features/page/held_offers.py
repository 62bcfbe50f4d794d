"""The actions that a page offers for some held items. `esb.admin.held.actions` decides which can work."""

from collections.abc import Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.held.actions import OVERWRITING_HOLDS, HeldAction, list_actions
from esb.admin.held.dead_letter_commands import HeldRow, list_held
from esb.admin.request_types import HeldListRequest
from esb.admin.serializers import GroupJson, HeldItemJson, WithSeen
from esb.admin.store.message_queries import HeldKind
from esb.features.page.held_selection import HeldSelection
from esb.features.page.page_part import Correction, list_parts
from esb.features.page.page_request import PageRequest
from esb.groups import group_by

MAX_SHOWN: Final = 50
"""Causes, and items, on one page."""
MAX_SEARCHED: Final = 10
"""Causes on one page whose example is planned again, to find the best action."""


class OfferedActions(Struct, frozen=True, kw_only=True):
    """The action buttons for `count` held items.

    Correct opens the item `example`, unless a feature has a `correction`.
    """

    selection: HeldSelection
    count: int
    example: str
    actions: Sequence[HeldAction]
    advised: HeldAction | None
    hold: str = ""
    rule: str = ""
    reading: str = ""
    is_harmful: bool = False
    is_reconfigured: bool = False
    correction: Correction | None = None

    @property
    def overwrites(self) -> bool:
        """Whether sending these items anyway may overwrite a newer value."""
        return self.hold in OVERWRITING_HOLDS


def make_offer(
    selection: HeldSelection, members: Sequence[GroupJson | HeldItemJson], count: int, example: str
) -> OfferedActions:
    """Chooses the action buttons that work for all these held items, or groups of them.

    "Send anyway" overrides one rule or doubt, so it needs a common cause.
    """
    first = members[0]
    if len({(item["group"], item.get("hold"), item.get("waivable")) for item in members}) > 1:
        may_try = all("hold" in item and "try-again" in list_actions(item["hold"]) for item in members)
        common: list[HeldAction] = ["try-again", "discard"] if may_try else ["discard"]
        return OfferedActions(selection=selection, count=count, example=example, actions=common, advised=None)
    hold = first.get("hold", "")
    advice = {item.get("advised") for item in members}
    if hold == "replaced" and count > len(members) and first.get("outdated") != count:
        hold = "failed"  # the example of this group is outdated, but others are not
        advice = set()
    return OfferedActions(
        selection=selection,
        count=count,
        example=example,
        actions=list_actions(hold),
        advised=next((action for action in list_actions(hold) if advice == {action}), None),
        hold=hold,
        rule=first.get("waivable", ""),
        reading=first.get("reading", ""),
        is_harmful=first.get("is_harmful", False),
        is_reconfigured=first.get("is_reconfigured", False),
    )


async def with_advice(page_request: PageRequest, offer: OfferedActions) -> OfferedActions:
    """Returns the offer with a better recommendation, if a feature has one: Correct at the place of the cause, such as
    a table that lacks a row, or Try again after the configuration has been corrected.
    """
    if offer.overwrites or "correct" not in offer.actions:
        return offer
    if offer.hold and offer.actions[0] in ("correct", "try-again"):
        for part in list_parts():
            if not part.held_correction:
                continue
            correction = await part.held_correction(page_request, offer.example)
            if correction:
                return replace(offer, correction=correction, advised="correct")
    if offer.is_reconfigured and offer.advised != "try-again" and "try-again" in offer.actions:
        for part in list_parts():
            if part.has_new_result and await part.has_new_result(page_request, offer.example):
                return replace(offer, advised="try-again")
    return offer


async def offer_causes(
    page_request: PageRequest, selection: HeldSelection, groups: Sequence[GroupJson]
) -> list[OfferedActions]:
    """Builds the action buttons for each group of held items."""
    offers = [make_offer(selection.of_cause(group), [group], group["count"], group["example"]) for group in groups]
    searched = [await with_advice(page_request, offer) for offer in offers[:MAX_SEARCHED]]
    return searched + offers[MAX_SEARCHED:]


async def offer_items(
    page_request: PageRequest, kind: HeldKind, items: Sequence[HeldItemJson], shown: WithSeen
) -> OfferedActions:
    """Builds the action buttons for exactly these held items, as the response `shown` has them."""
    ids = [item["id"] for item in items]
    offer = make_offer(HeldSelection(kind, {"ids": ids}).as_seen(shown), items, count=len(ids), example=ids[0])
    return await with_advice(page_request, offer)


async def needs_consent(page_request: PageRequest, selection: HeldSelection, *, as_stored: bool) -> bool:
    """Whether a replay of these held items would override the reason for holding one, as Send anyway does.

    A newer value at the target is guarded in any case.
    """
    found = await page_request.get(
        list_held, HeldListRequest(kind=selection.kind, **selection.filters, limit=MAX_SHOWN, answers="1")
    )
    members: list[GroupJson | HeldRow] = [*found["groups"], *found["deliveries"], *found["messages"]]
    doubted = [item for item in members if item.get("hold") == "doubted" and item["target"]]
    if any(as_stored or item.get("edited") for item in doubted):
        return True
    holds = {item.get("hold", "") for item in members} - OVERWRITING_HOLDS
    return any("try-again" not in list_actions(hold) for hold in holds)


async def offer_messages(page_request: PageRequest, ids: Sequence[str]) -> list[tuple[list[HeldRow], OfferedActions]]:
    """Returns the held items of these messages grouped by cause, each group with its action buttons."""
    if not ids:
        return []
    found = await page_request.get(list_held, HeldListRequest(kind="held", ids=list(ids[:MAX_SHOWN]), answers="1"))
    causes = group_by([*found["messages"], *found["deliveries"]], lambda item: (item["group"], item.get("hold")))
    return [(items, await offer_items(page_request, "held", items, found)) for items in causes.values()]
