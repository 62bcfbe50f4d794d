"""`ask_first` of a target: after a lost response another target is asked whether the delivery has arrived.

Begin with `question.py`.
"""

from esb.hooks import hook
lazy from esb.engine.slots import Setup
lazy from esb.features.ask_first.question import TargetQuestion


@hook
def esb_slots(setup: Setup) -> None:
    setup.slots.ask_first = TargetQuestion
