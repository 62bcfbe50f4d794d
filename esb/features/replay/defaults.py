"""The defaults of a replay, and the deliveries that can be sent again. The bus, the page and commands share them."""

import re
from collections.abc import Mapping
from typing import Any

from msgspec import Struct

DEFAULT_RATE = "50/s"
DEFAULT_WAIT = "30s"
MAX_HELD_IN_A_ROW = 3
"""A replay stops when so many items in a row are held again."""
NO_IDS = ["none"]
"""Selects no item, as an empty list would select all."""
MISSING_HINT = "--process-again sends what a target is missing"


class ReplayOptions(Struct, frozen=True):
    """The options of a replay. `through` is the configuration that plans the deliveries, `rate` the highest rate,
    `wait` how long to wait for the outcomes of one step."""

    through: str
    diff: bool
    why: str
    rate: str = DEFAULT_RATE
    wait: str = DEFAULT_WAIT
    overwrite: bool = False
    causes: tuple[str, ...] = ()

    @classmethod
    def take(cls, given: dict[str, Any]) -> ReplayOptions:
        """Builds the replay options from the arguments of a command, and removes them from `given`."""
        taken = {name: given.pop(name) for name in cls.__struct_fields__ if name in given}
        taken["through"] = taken["through"] or "now"
        return cls(**taken)


def list_repeatable(message: Mapping[str, Any]) -> dict[str, str]:
    """Returns the deliveries of a message that can be sent again, as targets by id.

    Of a delivery that was resent only the last copy counts, and it must be delivered. A dropped message has its own id,
    and no target.
    """
    if message["state"] == "dropped" and not message["deliveries"]:
        cause = message["cause"]
        return {} if cause in ("duplicate", "discarded") else {message["id"]: ""}
    rounds = sorted(message["deliveries"], key=lambda item: (len(item["id"]), item["id"]))
    last = {(item["target"], re.sub(r"(?<=.{38})\.r\d+$", "", item["id"])): item for item in rounds}
    return {item["id"]: item["target"] for item in last.values() if item["state"] == "delivered"}


def describe_replaced(count: int) -> str:
    return f"{count} left out, because the target has a newer value. --overwrite sends the older one"


def describe_unsure(count: int) -> str:
    return f"{count} left out that may overwrite a newer value: check the target, or insist with --overwrite"
