"""The names of the results of a comparison, and their sentences. This module loads no engine."""

from enum import Enum
from typing import Final, Literal

Kind = Literal["same", "different", "missing", "wrong", "withdrawn", "outdated", "left_out"]


class Cause(Enum):
    """The reasons why a replay or another repair skips a message or delivery, or warns of it. Each text may have
    placeholders for names, and never has a value from a message.
    """

    # The stored message
    DELETED = "its body is deleted"
    TOO_LARGE = "its body is too large to compare"
    ERASED = "it was erased"
    DISCARDED = "it was discarded"
    UNFINISHED = "its processing is not finished"
    RESPONDED = "its sender has had the response"
    WHOLE_LIST = "its rows go as one list: send the file again"
    HELD = "it is held, and waits for a decision"
    RESENT = "it is held, and a later file may have corrected it"
    ENDED_BY_OTHER = "it was ended because of another message"
    EARLIER = "it arrived before the replaced rows came into force. Select it by its time"

    # Its ancestors
    PARTLY = "the steps that have made it of other messages cannot run again, so only the later steps ran"
    ANCESTOR_GONE = "the message of which it was made is no longer stored"
    PART_GONE = "its part is no longer stored"
    ROW_GONE = "its row is no longer stored"
    DROPPED_ROW = "its message no longer has this row"
    UNSURE_ROW = "it is unclear which corrected row or document replaces it"
    MORE_ROWS = "its message has further rows now, which a repair does not send"
    OLD_ROW = "earlier steps give it other values now, and a release would use the stored ones"
    OLD_INPUT = "it has been repaired, and the steps that have corrected its input cannot run again"
    OLD_REPLY = "a called route may give another reply now, but its old one was used"
    OLD_EVENT = "its event is not published twice: only local subscribers get it"
    COPY = "it is a copy or a request that its route does not make again: send it as stored"

    # Its new plan
    NO_ROUTE = "its route does not run here, or no longer splits or gathers"
    NO_LOOKUP = "a lookup of its route is not loaded"
    FAILS = "its route fails with the running configuration"
    NEW_REQUEST = "it would make another request now, and requests are not repeated"
    NO_CASE = "no case takes it now"
    OTHER_SHAPE = "it is split, gathered or sorted in another way now"
    STOPPED = "it was stopped, and earlier steps give it other values now: send it again"
    RANDOM = "its content is different each time, so it cannot be compared"
    EXPIRED = "it has expired"

    # The stored delivery
    EDITED = "a person has edited its delivery"
    ENDED = "its delivery was discarded or has expired"
    UNREADABLE = "its body cannot be read"
    MAYBE_SENT = "it is on its way with the old content: process it again when it has arrived"

    # A missing delivery
    PRUNED_WAY = "it may have gone this way already: messages of that time are deleted there"
    MAYBE_DUPLICATE = "the next route may have refused it as a duplicate"
    MAYBE_REACHED = "its old way may have reached the same target"
    MAYBE_RENAMED = "{0} may have got it as {1}. If not, select it with --target {0}"
    OTHER_TARGETS = "it would also go to targets that have it, or that are not selected"

    # A delivery at a wrong target
    WRONG_ADDRESS = "its address or another placeholder was wrong"
    MOVED = "it belongs to {}"
    MOVED_UNSENT = "it belongs to {}, but it still waits here, or is held"
    MOVED_MAYBE_SENT = "it belongs to {}, but it may have arrived here"

    # Later messages
    OVERTAKEN = "a later message with the same {} is already at {}, or on its way"
    MAYBE_OVERTAKEN = "another worker or node may have sent a later message with the same {} to {}"
    OUTDATED = "the target has a newer value"
    PARTLY_OUTDATED = "the target has a newer value for some of its rows"
    MAYBE_OUTDATED = "it may overwrite a newer value: {}"
    OUTDATED_EVENT = "its subscribers may overwrite a newer value"


UNPAIRED: Final = frozenset({Cause.DROPPED_ROW, Cause.UNSURE_ROW, Cause.MORE_ROWS, Cause.OLD_ROW})
"""With these causes esb has seen that the stored content is not the corrected result, so a repair must not send it."""
