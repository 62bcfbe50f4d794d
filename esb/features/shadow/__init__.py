"""Compares the responses of an old and a new target (shadow traffic).

Begin with `comparison.py`. `queries.py` stores the responses and counts the differences, and `commands.py` has `esb
compare`.
"""

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.endpoints import Endpoint
    from esb.admin.monitoring.status_part import StatusPart
    from esb.engine.bus import Bus
    from esb.engine.slots import Setup


@hook
def esb_slots(setup: Setup) -> None:
    from esb.features.shadow.comparison import answer_to_compare
    from esb.features.shadow.queries import save_answer

    setup.slots.keep_answer = answer_to_compare
    setup.slots.on_settled.append(save_answer)


@hook
def esb_open(bus: Bus) -> None:
    from esb.features.shadow.comparison import compare_stored

    bus.maintenance.add("the comparison of targets", partial(compare_stored, bus))


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    from esb.features.shadow.endpoints import SHADOW_ENDPOINTS

    return SHADOW_ENDPOINTS


@hook
def esb_status() -> StatusPart:
    from esb.admin.monitoring.status_part import StatusPart
    from esb.features.shadow.endpoints import read_figures

    return StatusPart(fields=read_figures)
