"""Copies the dead letters of a target to a route or another target: `dead_letters` of `[target.NAME]`."""

from functools import partial

from esb.hooks import hook
lazy from esb.engine.slots import Setup
lazy from esb.features.dead_copies.copying import copy_dead_letter


@hook
def esb_slots(setup: Setup) -> None:
    setup.slots.on_dead.append(partial(copy_dead_letter, setup.running, setup.store.bodies))
