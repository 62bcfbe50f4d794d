"""Compares the responses of an old and a new target (shadow traffic).

Begin with `comparison.py`. `queries.py` stores the responses and counts the differences, and `commands.py` has `esb
compare`.
"""

from collections.abc import Sequence
from functools import partial

from esb.hooks import hook
lazy from esb.admin.endpoints import Endpoint, list_declared
lazy from esb.admin.monitoring.status_part import StatusPart
lazy from esb.engine.bus import Bus
lazy from esb.engine.slots import Setup
lazy from esb.features.shadow import endpoints
lazy from esb.features.shadow.comparison import answer_to_compare, compare_stored
lazy from esb.features.shadow.endpoints import read_figures
lazy from esb.features.shadow.queries import save_answer


@hook
def esb_slots(setup: Setup) -> None:
    setup.slots.keep_answer = answer_to_compare
    setup.slots.on_settled.append(save_answer)


@hook
def esb_open(bus: Bus) -> None:
    bus.maintenance.add("the comparison of targets", partial(compare_stored, bus))


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    return list_declared(endpoints)


@hook
def esb_status() -> StatusPart:
    return StatusPart(fields=read_figures)
