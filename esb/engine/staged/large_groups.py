"""Makes the message of a complete group within limits. A group that is too large is copied piece by piece into one
quarantined message, so that it is never in memory."""

from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack

from esb.engine.routing.stored_types import ItemArray
from esb.engine.staged.aggregation_state import AggregationBatch, FinishedGroup
from esb.engine.staged.resume import group_size_error
from esb.engine.staged.stage_context import StageContext
from esb.engine.store.staged import aggregates
from esb.engine.store.staged.aggregates import AggregationGroup, GroupItem
from esb.errors import MessageError

LARGE_BYTES = 1_000_000
"""Bytes of bodies that are processed together. A larger group is ended alone, and counts as the cause of a crash."""
MAX_GROUP_CRASHES = 2
"""Crashes after which a group is set aside: one fewer than for a message, which would be blamed in its place."""


async def make_group_message(
    context: StageContext, batch: AggregationBatch, finished: FinishedGroup, until_commit: ExitStack
) -> None:
    """Adds the message of a complete group to the batch. A group that is too large, exhausts the memory or has crashed
    the process becomes a quarantined message.
    """
    store = context.store
    group = finished.group
    step = finished.planner.route.steps[finished.stop]
    only_last = step.fold_members.needs_only_last
    new_size = sum(len(item.value or b"") for item in finished.new_items)
    size = 0 if only_last else new_size + await store.read(aggregates.read_size, group)
    work_id = f"group:{group.name.step}:{group.number}"
    error = finished.error or group_size_error(step, size)
    if (crashes := store.crashes.count("claim", work_id)) >= MAX_GROUP_CRASHES:
        error = _memory_error(size, f"the process died {crashes} times")
    if error is None:
        if size > LARGE_BYTES:
            until_commit.enter_context(store.inflight.track("claim", work_id))
        try:
            items = await store.read(aggregates.read_last_item if only_last else aggregates.read_items, group)
            size = sum(len(item.value or b"") for item in (*items, *finished.new_items))
            await context.watchdog.run_in_thread(f"route {group.name.route}", size, batch.make_message, finished, items)
        except MemoryError:
            error = _memory_error(size, "the memory was full")
    if error is not None:
        array = ItemArray()
        body = await store.bodies.write(stream_items(context, group, array, finished.new_items))
        batch.set_aside(finished, body, array.types(), error)


def _memory_error(size: int, event: str) -> MessageError:
    text = f"{event} while this group of {size} bytes was joined. Give esb more memory, then release it"
    return MessageError(text, code="M345")


async def stream_items(
    context: StageContext, group: AggregationGroup, array: ItemArray, new_items: Sequence[GroupItem] = ()
) -> AsyncIterator[bytes]:
    """The items of a group as a JSON array, in pieces. `new_items` are not on disk yet."""
    new = sorted((item.place, item.message, item.value) for item in new_items if item.value is not None)
    after = -(2**63), 0
    while page := await context.store.read(aggregates.read_values, group, after, LARGE_BYTES):
        after = page[-1][:2]
        page += [item for item in new if item[:2] < after]
        new = [item for item in new if item[:2] > after]
        yield array.piece((item[2] for item in sorted(page)), is_last=False)
    yield array.piece(item[2] for item in new)
