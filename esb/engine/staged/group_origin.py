"""The facts that a group keeps of its messages, for the message that is made of them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.routing.decimal_marks import NO_MARKS, Marks
from esb.engine.routing.guesses.doubt_review import DoubtReview
from esb.engine.routing.guesses.doubts import Doubt, add_doubt
from esb.engine.routing.plan_context import DecisionLog
from esb.engine.routing.xml_copies import list_possible_losses, list_written_losses
from esb.engine.staged.resume import Resumed
from esb.engine.store.records import NewMessage
from esb.engine.store.staged.aggregates import GroupItem
from esb.message.message import Message
from esb.message.xml.stored_xml import join_losses
from esb.message.xml.xml_losses import Losses

MAX_DOUBTFUL_ITEMS: Final = 1000
"""Each message of a group rewrites their places. Further ones count as delivered."""


class GroupOrigin(Struct, frozen=True, array_like=True):
    """The values that an aggregated message takes from the last message of its group. `last` is the row of that
    message. `incomplete`: the group waits for the missing parts of a split message that ended early. `marks`: the
    decimal marks of all its messages."""

    uid: str
    last: int
    headers: dict[str, str] = {}
    source: dict[str, Any] = {}
    caller: str = ""
    incomplete: bool = False
    marks: Marks = NO_MARKS
    doubts: tuple[Doubt, ...] = ()
    """The numbers of their rows are the places of items."""
    xml_losses: Losses = ()

    def begin_decisions(self, step: str, types: bytes) -> DecisionLog:
        """Returns the initial decision log of the message that this step makes of the group."""
        return DecisionLog(after=step, marks=self.marks, types=(types, b""), xml_losses=self.xml_losses)

    def with_xml_losses_of(self, message: Message, item: Any) -> GroupOrigin:
        """Returns a copy that also records what may be lost of the XML of the message that becomes this item."""
        losses = list_possible_losses(message, [item, message.local]) + list_written_losses(message)
        return replace(self, xml_losses=join_losses(self.xml_losses + losses)) if losses else self

    def with_doubts_of(self, taken: Resumed, place: int) -> GroupOrigin:
        """Returns a copy that also has the doubts of the message that becomes the item at this place. Doubts beyond
        MAX_DOUBTFUL_ITEMS are reported at once instead.
        """
        review = taken.planner.doubts
        doubts = self.doubts
        for doubt in review.list_deferred(taken.decisions.doubts, taken.message):
            if sum(len(known.rows.numbers) for known in doubts if known.rows) < MAX_DOUBTFUL_ITEMS:
                doubts = add_doubt(doubts, doubt.with_numbers((place,)))
            else:
                review.report(doubt, self.uid)
        return replace(self, doubts=doubts)

    def plan_reviewed(
        self, review: DoubtReview, items: Sequence[GroupItem], plan: Callable[[Sequence[GroupItem]], NewMessage]
    ) -> NewMessage:
        """Plans the aggregated message of a group, and gives notices for the items that were read with a probably wrong
        guess.
        """
        new = plan(items)
        for doubt in self.doubts:
            assert doubt.rows is not None
            places = set(doubt.rows.numbers)
            others = [item for item in items if item.place not in places]
            review.review_group(doubt, new, partial(plan, others) if 0 < len(others) < len(items) else None)
        return new
