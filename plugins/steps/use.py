"""The step `use`: inserts a named list of steps, `[steps.NAME]`."""

from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager
from typing import Any

from msgspec import Struct

from esb import Component, Context, OptionError, Step, hook


class UseOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `use`. `name` is the NAME of a `[steps.NAME] do = [...]`."""

    name: str


def _open(options: UseOptions, context: Context) -> AbstractAsyncContextManager[Step]:
    """Always raises: the configuration loader replaces `use` by its steps, so only an unknown name is opened."""
    raise OptionError("name", f"there is no [steps.{options.name}]", "use needs the name of a [steps.NAME]")


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="use",
            about="Runs the steps of [steps.NAME] here.",
            options=UseOptions,
            main="name",
            open=_open,
            trusted=True,
            traits=lambda options: ["pure"],
            example='do = [{ use = "read_orders" }]',
        )
    ]
