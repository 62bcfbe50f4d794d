"""The target and the step `run`: run a local program with an argument list, never through a shell.

Begin with process.py, which runs the program; target.py and step.py interpret its exit code.
"""

from typing import Any

from esb_plugins.adapters.command.step import STEP
from esb_plugins.adapters.command.target import TARGET

from esb import Component, hook


@hook
def esb_targets() -> list[Component[Any]]:
    return [TARGET]


@hook
def esb_steps() -> list[Component[Any]]:
    return [STEP]
