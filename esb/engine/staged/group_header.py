"""The facts that a group keeps of its messages, for the message that is made of them."""

from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.routing.decimal_marks import NO_MARKS, Marks
from esb.engine.routing.guesses.doubts import Doubt
from esb.engine.routing.plan_context import DecisionLog
from esb.engine.routing.xml_copies import list_possible_losses, list_written_losses
from esb.message.message import Message
from esb.message.xml.stored_xml import join_losses
from esb.message.xml.xml_losses import Losses


class GroupHeader(Struct, frozen=True, array_like=True):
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
    """The doubts of items that a release before 2.0 has let into the group."""
    xml_losses: Losses = ()

    def begin_decisions(self, step: str, types: bytes) -> DecisionLog:
        """Returns the initial decision log of the message that this step makes of the group."""
        return DecisionLog(after=step, marks=self.marks, types=(types, b""), xml_losses=self.xml_losses)

    def with_xml_losses_of(self, message: Message, item: Any) -> GroupHeader:
        """Returns a copy that also records what may be lost of the XML of the message that becomes this item."""
        losses = list_possible_losses(message, [item, message.local]) + list_written_losses(message)
        return replace(self, xml_losses=join_losses(self.xml_losses + losses)) if losses else self
