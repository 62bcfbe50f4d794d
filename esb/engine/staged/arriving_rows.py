"""Lets the rows of a split join their groups in the commit that stores them.

They are not read again, and the steps before the aggregating one run only once. The rows that a `gather = "split"` has
taken are stored in parts of many. Any other chunk is stored at its stage, where the aggregator finds it.
"""

from msgspec import Struct
from msgspec.structs import replace

from esb.config.sections.part_keys import keeps_all_parts
from esb.engine.routing.compiled_route import CompiledRoute
from esb.engine.routing.planner import Planner
from esb.engine.staged.aggregation_state import Arrival, arrive
from esb.engine.staged.resume import Resumed, decisions_of
from esb.engine.staged.row_parts import MIN_PART_ROWS, join_rows
from esb.engine.staged.stage_context import StageContext
from esb.engine.store.records import NewMessage
from esb.engine.store.staged.aggregates import AggregationCommit
from esb.engine.store.staged.stages import StageProgress, as_stored
from esb.message.delivery_marks import RELEASED_KEY
from esb.message.message import PROBE_HEADER


def can_arrive_at_once(route: CompiledRoute, chunk: StageProgress) -> bool:
    """Whether the rows of a chunk can join their groups before they are stored.

    They cannot if the commit may still hold one back, for its key, its age or its order. A few rows go faster from the
    store, together with those of other messages.
    """
    whole = chunk.message
    if len(chunk.arrived) < MIN_PART_ROWS or PROBE_HEADER in whole.headers or not keeps_all_parts(route.spec):
        return False
    if chunk.has_part_keys or chunk.corrected or RELEASED_KEY in whole.source:
        return False
    return not any(new.turn or new.free_turn or new.made_messages for new in chunk.made)


class ArrivingRows(Struct, frozen=True):
    """A chunk of a split whose rows have their numbers but are not stored yet, and the index of the step that
    aggregates them.
    """

    planner: Planner
    stop: int
    chunk: StageProgress

    def find_arrivals(self, context: StageContext) -> list[Arrival | StageProgress]:
        """Finds the group of each row that has reached the step, each within a time limit of its own. Call this in a
        thread of the watchdog.
        """
        call = context.watchdog.thread_call
        found = []
        for new in self.chunk.made:
            if new.stage:
                call.renew(new.body.size)
                row = replace(as_stored(new, None), row=new.row)
                message = self.chunk.arrived[new.uid]
                found.append(arrive(Resumed(self.planner, row, message, self.stop, decisions_of(row), context.json)))
        return found

    def add_to(self, changes: AggregationCommit) -> AggregationCommit:
        """Adds the chunk to the changes that its rows have caused. A row that a group has taken is stored as gathered.

        The others are stored at their stage, and go on from there in the same transaction.
        """
        route = self.planner.route
        taken = {progress.message.row: progress for progress in changes.progress if progress.gathered_into}
        made = [_as_taken(new, taken[new.row]) if new.row in taken else new for new in self.chunk.made]
        if route.steps[self.stop].step.of_parts:
            # The newest member of a group becomes the parent of its message, so it needs a row of its own.
            newest = {new.gathered_into: position for position, new in enumerate(made)}
            made = join_rows(route, made, alone=set(newest.values()))
        others = [progress for progress in changes.progress if not progress.gathered_into]
        return replace(changes, chunk=replace(self.chunk, made=made), progress=others)


def _as_taken(new: NewMessage, progress: StageProgress) -> NewMessage:
    trace = progress.trace or new.trace
    return replace(
        new, stage="", state=progress.state, reason=progress.reason, gathered_into=progress.gathered_into, trace=trace
    )
