"""The delivered items that a release sends again on request, and the effect of that."""

import re

from esb.admin.control_bus import ControlBus
from esb.admin.held.failed_deliveries import Planning, list_effects, try_items
from esb.admin.held.running_release import in_batches
from esb.admin.held.seen_items import MAX_ROWS
from esb.admin.repair.effects import TargetEffect
from esb.admin.store.dead_letter_queries import Selection
from esb.admin.store.replay import Selected
from esb.engine.store.journeys import DeliveryRow, list_deliveries

_REPLAY_SUFFIX = re.compile(r"\.r\d+$")


async def select_delivered(control: ControlBus, selection: Selection) -> list[int]:
    """Finds the delivered deliveries in a selection, and returns their rows. Of several replays of a delivery
    only the newest counts, so that it is sent only once more.
    """
    rows = await control.query(list_deliveries, state="delivered", target=selection.target, limit=MAX_ROWS)
    newest: dict[tuple[str, str], int] = {}
    for row in rows:
        if _matches(selection, row):
            original = (row.target, _REPLAY_SUFFIX.sub("", row.id))
            newest[original] = max(newest.get(original, 0), row.row)
    return sorted(newest.values())


def _matches(selection: Selection, row: DeliveryRow) -> bool:
    """Whether a delivery that is not held belongs to the selection."""
    is_named = not selection.ids or row.id in selection.ids or row.uid in selection.ids
    return is_named and selection.covers(row)


async def list_repeat_effects(control: ControlBus, selection: Selection) -> list[TargetEffect]:
    """Returns the target and the effect of each delivered item in a selection, if it is sent again as it is stored."""
    planning = Planning(control.config, control.require_bus().registry, as_sent=True)
    effects = []
    for rows in in_batches(await select_delivered(control, selection)):
        effects += list_effects(await try_items(control, planning, [Selected(row, is_message=False) for row in rows]))
    return effects
