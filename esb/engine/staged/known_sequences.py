"""Caches the replies of steps that send many requests one after the other, so that only the newest reply is read from
the store each time.
"""

from __future__ import annotations

from typing import Final

from esb.engine.store.staged.sequential_requests import KnownSequence, SequenceState
from esb.engine.store.staged.step_requests import NOT_RELEASED, RequestTurn, StepPlace, StepState

MIN_ANSWERS: Final = 4
MAX_BYTES: Final = 64_000_000
_BYTES_PER_ANSWER: Final = 2000
"""An estimate for all but the body."""


class KnownSequences:
    """A cache, limited in size, of the replies that each message has had so far in a step with sequential requests.

    The oldest entries make room for new ones. A message without an entry reads all its answers again.
    """

    def __init__(self) -> None:
        self._entries: dict[str, tuple[StepPlace, KnownSequence, int]] = {}
        self._size = 0

    def forget(self, uid: str) -> None:
        if (entry := self._entries.pop(uid, None)) is not None:
            self._size -= entry[2]

    def get(self, uid: str, place: StepPlace) -> KnownSequence | None:
        entry = self._entries.get(uid)
        return entry[1] if entry is not None and entry[0] == place else None

    def keep(self, place: StepPlace, found: StepState, turn: RequestTurn) -> None:
        """Caches the replies that a message had before this round of planning, if they are many and the round does
        nothing but send the only open request.
        """
        self.forget(turn.progress.message.uid)
        state, release = found
        number = turn.number
        if not isinstance(state, SequenceState) or release is not NOT_RELEASED:
            return
        if number is None or turn.answers or state.waiting or len(state.answers) < MIN_ANSWERS:
            return
        (called,) = turn.requests
        size = sum(len(answer.body) + _BYTES_PER_ANSWER for answer in state.answers.values())
        self._entries[turn.progress.message.uid] = (place, KnownSequence(state, called, number), size)
        self._size += size
        while self._size > MAX_BYTES:
            self.forget(next(iter(self._entries)))
