"""Copies the dead letters of a target to a route or another target: `dead_letters` of `[target.NAME]`."""

from functools import partial
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.engine.slots import Setup


@hook
def esb_slots(setup: Setup) -> None:
    from esb.features.dead_copies.copying import copy_dead_letter

    setup.slots.on_dead.append(partial(copy_dead_letter, setup.running, setup.store.bodies))
