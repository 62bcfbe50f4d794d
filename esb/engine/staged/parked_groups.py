"""Parks a group whose configuration can no longer be built, so that a release continues it with the running one."""

from collections.abc import Mapping
from typing import Any

from esb.engine.routing.stored_types import ItemArray
from esb.engine.staged.aggregation_state import AggregationBatch, describe_missing_parts, is_part_missing, mark_known
from esb.engine.staged.large_groups import stream_items
from esb.engine.staged.stage_context import StageContext, config_lost, describe_lost_config
from esb.engine.store.staged import aggregates
from esb.engine.store.staged.aggregates import AggregationGroup
from esb.engine.store.staged.awaited_parts import PartCounts
from esb.engine.store.staged.open_messages import stored_messages


async def park_group(context: StageContext, batch: AggregationBatch, group: AggregationGroup) -> None:
    """Parks each message that waits in a group, and the items that the group has taken as one message."""
    store = context.store
    for number in await store.read(aggregates.read_waiting_messages, group):
        [row] = await store.read(stored_messages, [number], store.bodies.file)
        batch.progress.append(mark_known(config_lost(row), group.name.step))
    await _park_items(context, batch, group, describe_lost_config(group.name.route, group.config_hash), {})


async def park_group_of_parts(
    context: StageContext, batch: AggregationBatch, group: AggregationGroup, counts: PartCounts
) -> None:
    """Parks the gathered parts of a split message as one message, whose reason says whether parts are missing."""
    reason = describe_lost_config(group.name.route, group.config_hash)
    if is_part_missing(group, counts):
        reason = f"{reason}, and {describe_missing_parts(group)}"
    await _park_items(context, batch, group, reason, {"parts": counts.parts, "dropped": counts.dropped, "error": ""})


async def _park_items(
    context: StageContext, batch: AggregationBatch, group: AggregationGroup, reason: str, details: Mapping[str, Any]
) -> None:
    if not await context.store.read(aggregates.read_size, group):
        batch.drop_group(group)
        return
    array = ItemArray()
    body = await context.store.bodies.write(stream_items(context, group, array))
    batch.park_group(group, body, array.types(), reason, details)
