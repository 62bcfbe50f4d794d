"""The share of a feature in the status of a bus."""

# ruff: noqa: UP037 - a class would load the lazy types of fields without quotes

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

from msgspec import Struct
lazy from prometheus_client import Metric

from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.bus_status import BusStatus, WaitingDraft
from esb.admin.serializers import InboxJson, InformationJson, LossJson, ProblemJson
from esb.engine.bus import Bus
from esb.hooks import hook_spec


async def _no_fields(control: ControlBus) -> Mapping[str, list[str]]:
    return {}


async def _no_items(*arguments: object) -> tuple[()]:
    return ()


class StatusPart(Struct, frozen=True, kw_only=True):
    """The functions by which a feature adds fields, problems and gauges to the status. The hook `esb_status` returns
    it.
    """

    fields: Callable[[ControlBus], Awaitable[Mapping[str, object]]] = _no_fields
    """Values for `BusStatus`, in the place of its empty ones."""
    faults: Callable[[Bus], Sequence[ProblemJson]] = lambda bus: ()
    """Problems of a running bus with which it is not ready."""
    peer_faults: Callable[[Bus], Sequence[ProblemJson]] = lambda bus: ()
    """Problems of other members. `/ready` lists them, and the bus stays ready."""
    group_components: Callable[[Bus], Iterable[str]] = lambda bus: ()
    """Components whose health is that of the broker, of other members or of a system that is read, so
    that the bus stays ready."""
    problems: Callable[[ControlBus], Awaitable[Sequence[ProblemJson]]] = _no_items
    """Problems with which the bus stays ready."""
    information: Callable[[ControlBus], Awaitable[Sequence[InformationJson]]] = _no_items
    """Facts that need nobody. The status folds them into one line."""
    drafts: Callable[[ControlBus], Awaitable[Sequence[WaitingDraft]]] = _no_items
    """Drafts that wait for an approval. They are no problems."""
    names: Callable[[ControlBus], Awaitable[Mapping[str, list[str]]]] = _no_fields
    """Lists for `Summary`, in the place of its empty ones."""
    losses: Callable[[ControlBus], Awaitable[Sequence[LossJson]]] = _no_items
    """Stores that are gone, for the accounting."""
    inboxes: Callable[[ControlBus], Awaitable[Sequence[InboxJson]]] = _no_items
    """Accepted messages that are in no store, for the accounting."""
    gauges: "Callable[[ControlBus, BusStatus], Awaitable[Iterable[Metric]]]" = _no_items
    """Further gauges for one scrape of `/metrics`."""


@hook_spec
def esb_status() -> StatusPart | None:
    """Returns the fields and problems that the status gets, of a running or a stopped bus."""
