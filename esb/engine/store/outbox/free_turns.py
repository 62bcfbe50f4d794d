"""Decides whether a planned message must wait for an earlier one that has not reached their ordered target yet.

Such a message has a `free_turn`. While its line is empty, it is stored with its deliveries and never gets a row in the
line. Otherwise it waits there, like a message of a route with `order_by`.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from esb.engine.store.outbox import turns
from esb.engine.store.outbox.facts import PLAN_IN_TURN, TURN_PREFIX, Stage, is_target_line, lists_line
from esb.engine.store.outbox.rows import HELD_STATES, PendingWrite, replace_rows
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewMessage, Turn
from esb.engine.store.staged.stages import StageProgress


class FreeTurns:
    """Checks the free turns of the messages that one transaction stores, in their order.

    With `has_turns=False` the caller knows that no stored message is in a line, which spares the queries.
    """

    def __init__(self, transaction: Transaction, *, has_turns: bool = True) -> None:
        self._has_turns = has_turns
        self._transaction = transaction
        self._db = transaction.db
        self._joined = {(turn.line, turn.key) for _, turn in transaction.new_turns}
        self._has_rows: dict[str, bool] = {}
        self._first_lists: dict[str, tuple[int, int] | None] = {}

    def apply_to_accepted(self, pending_writes: Sequence[PendingWrite]) -> None:
        """Builds the rows of each incoming message again that must wait, or that hands over one that must."""
        for pending_write in pending_writes:
            acceptance = pending_write.acceptance
            if acceptance is None or acceptance.history is not None:  # a request that only reads has ended
                continue
            queued = self._queue(acceptance.message, age=0)
            if queued is not acceptance.message:
                replace_rows(pending_write, queued, self._transaction.numbers, self._transaction.now)

    def apply_to_progress(self, progress: StageProgress, root: int | None) -> StageProgress:
        """Returns the progress of a stored message in which each message waits that must. `root` is the row of the
        message with which it began, if that is another one.
        """
        row = progress.message.row
        stages = (Stage.parse(progress.message.stage).kind, Stage.parse(progress.stage).kind)
        is_of_list = progress.message.made == "part" or "split" in stages
        age = (root or row) if is_of_list else 0
        if progress.free_turn is not None:
            turn = replace(progress.free_turn, age=age)
            has_effects = progress.deliveries or any(made.made != "tap" for made in progress.made)
            if has_effects and self._must_wait(turn, own_row=row):
                return self._as_waiting(progress, turn)
            if progress.stage or progress.state in HELD_STATES:
                progress = replace(progress, turn=self._join(turn))
        made = self._queue_all(progress.made, age)
        return progress if made is progress.made else replace(progress, made=made)

    def _as_waiting(self, progress: StageProgress, turn: Turn) -> StageProgress:
        """Returns the progress without the effects of its plan, as `NewMessage.before_turn` does."""
        return replace(
            progress,
            stage=TURN_PREFIX + PLAN_IN_TURN,
            state="open",
            reason="",
            cause="",
            deliveries=(),
            made=(),
            answer=None,
            turn=self._join(turn),
        )

    def _queue_all(self, messages: Sequence[NewMessage], age: int) -> Sequence[NewMessage]:
        """Returns the messages as they are stored. If none has changed, the result is the given object."""
        queued = [self._queue(new, age) for new in messages]
        is_same = all(one is other for one, other in zip(queued, messages, strict=True))
        return messages if is_same else queued

    def _queue(self, new: NewMessage, age: int) -> NewMessage:
        """Returns a new message as it is stored: with a `turn` if it must wait. `age` is that of `Turn`."""
        if new.turn is not None:
            is_placed_by_age = age and is_target_line(new.turn.line)
            turn = self._join(new.turn)
            return replace(new, turn=replace(turn, age=age)) if is_placed_by_age else new
        if new.free_turn is not None and new.joined is None:  # rows that may have to wait are not joined
            turn = replace(new.free_turn, age=age) if age else new.free_turn
            if new.has_effects and self._must_wait(turn):
                return replace(new, turn=self._join(turn), free_turn=None)
            if new.stage or new.state in HELD_STATES:
                self._join(turn)
                new = replace(new, free_turn=turn) if age else new
        if not new.made_messages:
            return new
        made = self._queue_all(new.made_messages, age)
        return new if made is new.made_messages else replace(new, made_messages=made)

    def _join(self, turn: Turn) -> Turn:
        """Notes that the line of this turn has a message now, and returns the turn."""
        self._joined.add((turn.line, turn.key))
        return turn

    def _must_wait(self, turn: Turn, own_row: int = 0) -> bool:
        """Whether an earlier message has the key of this turn, or an earlier list is still being split."""
        if self._joined and (turn.line, turn.key) in self._joined:
            return True
        if self._is_behind_list(turn, own_row):
            return True
        if turn.line not in self._has_rows:
            self._has_rows[turn.line] = self._has_turns and turns.has_line(self._db, turn.line)
        return self._has_rows[turn.line] and turns.has_other_first(self._db, turn, own_row)

    def _is_behind_list(self, turn: Turn, own_row: int) -> bool:
        if self._has_turns and turn.line not in self._first_lists:
            self._first_lists[turn.line] = turns.read_first_list(self._db, turn.line)
        first = self._first_lists.get(turn.line)
        if turn.age or own_row:
            return first is not None and first[1] < (turn.age or turns.read_age(self._db, own_row))
        return first is not None or (bool(self._joined) and (lists_line(turn.line), "") in self._joined)
