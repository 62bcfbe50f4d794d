"""`ask_first` of a target: after a lost response another target is asked whether the delivery has arrived.

Begin with `question.py`. `verdict.py` reads the answer.
"""

from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.engine.slots import Setup


@hook
def esb_slots(setup: Setup) -> None:
    from esb.features.ask_first.question import TargetQuestion

    setup.slots.ask_first = TargetQuestion
