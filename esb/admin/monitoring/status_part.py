"""The share of a feature in the status of a bus."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence

from msgspec import Struct

from esb.admin.control_bus import ControlBus
from esb.admin.serializers import ProblemJson


async def _no_fields(control: ControlBus) -> Mapping[str, object]:
    return {}


async def _no_problems(control: ControlBus) -> Sequence[ProblemJson]:
    return ()


class StatusPart(Struct, frozen=True, kw_only=True):
    """The result of the hook `esb_status`."""

    fields: Callable[[ControlBus], Awaitable[Mapping[str, object]]] = _no_fields
    """Values for `BusStatus`, in the place of its empty ones."""
    problems: Callable[[ControlBus], Awaitable[Sequence[ProblemJson]]] = _no_problems
    """Problems with which the bus stays ready."""
