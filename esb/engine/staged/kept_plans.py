"""Saves the cached plan of an ordered message in the transaction that makes it the first of its key.

That spares one commit for each message of a route with `order_by`.
"""

from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass
from functools import partial

from esb.engine.routing.work_keeper import inputs_of
from esb.engine.staged.resume import to_progress
from esb.engine.staged.stage_context import StageContext
from esb.engine.store.body_rows import has_large_bodies
from esb.engine.store.outbox import turns
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewMessage, StoredDelivery
from esb.engine.store.staged.continuation import commit_progress
from esb.engine.store.staged.open_messages import asking_messages
from esb.engine.store.staged.stages import StageProgress
from esb.message.delivery_marks import RELEASED_KEY


@dataclass(eq=False, repr=False)
class KeptPlans:
    """Saves a commit for messages that wait in `order_by` order, by storing their precomputed deliveries.

    Their plans were cached while they waited for the earlier messages of their key. `_awaited_routes` have senders that
    wait for an outcome. `_on_saved` gets each progress that is on disk.
    """

    _context: StageContext
    _awaited_routes: Container[str]
    _on_saved: Callable[[StageProgress], None]

    def save(self, transaction: Transaction, rows: Sequence[int]) -> int:
        """Stores the precomputed deliveries of these ordered messages, and returns for how many messages it did.

        That applies only to cached plans that add nothing but deliveries. `RequestReply` plans the other messages.
        """
        changes = self._find_simple(transaction, rows)
        if not changes:
            return 0
        due = commit_progress(transaction, changes)
        idle = {progress.message.row for progress in changes} - {delivery.message for delivery in due}
        idle |= {progress.message.row for progress in changes if _may_end_turn(progress)}
        if idle:
            turns.advance_behind(transaction, sorted(idle))
        transaction.after_commit.append(partial(self._announce, changes, due))
        return len(changes)

    def _find_simple(self, transaction: Transaction, rows: Sequence[int]) -> list[StageProgress]:
        """Finds the messages whose cached plan can be committed at once, because it is still valid and only adds
        deliveries, and returns their progress.

        It moves the cache entries of all rows into the transaction, whose commit puts back the unused ones.
        """
        store = self._context.store
        for number in rows:
            transaction.kept.setdefault(number, store.kept.take(number))
        found = {number: transaction.kept[number] for number in rows}
        simple = {number: kept for number, kept in found.items() if kept is not None and self._is_simple(kept.result)}
        if not simple:
            return []
        changes = []
        for row in asking_messages(transaction.db, list(simple), store.bodies.file):
            kept = simple[row.row]
            if isinstance(kept.result, NewMessage) and store.kept.is_valid(kept, inputs_of(row)):
                changes.append(to_progress(row, kept.result))
        return changes

    def _is_simple(self, plan: object) -> bool:
        """Whether a plan only adds deliveries, and needs no body file, reply, check for newer values or span of a
        trace.
        """
        return (
            isinstance(plan, NewMessage)
            and plan.made == "source"
            and plan.state == "open"
            and plan.answer is None
            and not (plan.made_messages or has_large_bodies(plan))
            and RELEASED_KEY not in plan.source
            and plan.route not in self._awaited_routes
            and self._context.wrap_stage is None
        )

    def _announce(self, changes: Sequence[StageProgress], due: Sequence[StoredDelivery]) -> None:
        """Passes the new deliveries to their lanes and reports the saved progress, after the commit."""
        self._context.enqueue(due)
        for progress in changes:
            self._on_saved(progress)


def _may_end_turn(progress: StageProgress) -> bool:
    """Whether the next message of the key may begin although this one has deliveries that are due."""
    return progress.turn is not None and progress.turn.mode not in ("block", "skip")
