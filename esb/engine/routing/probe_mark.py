"""Test messages of probes. They are planned like any other message, but their deliveries go to the targets that the
mark names, or are not sent.

Only the control bus can mark a message: `esb-` headers of senders are removed. The mark is stored in the message's
headers, so it also holds for parts, for other routes, and after a restart.
"""

from collections.abc import Callable, Mapping

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.routing.compiled_route import CompiledTarget
from esb.engine.store.records import NewDelivery
from esb.message.message import PROBE_HEADER

TARGETS_HEADER = "esb-probe-to"
"""The targets that get the deliveries: `erp=sandbox bank=bank`."""
_TIMEOUT_HEADER = "esb-probe-within"

NOT_SENT = "probe: not sent"
"""The reason of a test delivery for which the mark names no target."""


class ProbeMark(Struct, frozen=True):
    """Marks a message as the test message of a probe, and says which targets may get its deliveries."""

    name: str
    """The name of the probe."""
    to: Mapping[str, str] = {}
    """For each target the one that gets its deliveries, which may be itself. Deliveries to others are dropped."""
    within: float = 30.0
    """The lifetime of the deliveries, in seconds."""

    @property
    def headers(self) -> dict[str, str]:
        """The message headers that store the mark."""
        targets = " ".join(f"{name}={to}" for name, to in self.to.items())
        return {PROBE_HEADER: self.name, TARGETS_HEADER: targets, _TIMEOUT_HEADER: str(self.within)}


def is_marked(headers: Mapping[str, str]) -> bool:
    """Whether these headers belong to a test message."""
    return PROBE_HEADER in headers.keys()  # noqa: SIM118 - skips the search in any case of letters


def mark_headers(headers: Mapping[str, str]) -> dict[str, str]:
    """Returns only those headers that mark a message as a probe's test message."""
    return {name: headers[name] for name in (PROBE_HEADER, TARGETS_HEADER, _TIMEOUT_HEADER) if name in headers}


def probe_targets(headers: Mapping[str, str]) -> dict[str, str]:
    """For each target, the target that gets its test deliveries."""
    return dict(pair.split("=", 1) for pair in headers.get(TARGETS_HEADER, "").split())


def probe_target(
    target: CompiledTarget, headers: Mapping[str, str], stand_in: Callable[[str], CompiledTarget | None]
) -> CompiledTarget:
    """The target that gets a test message's delivery: this one, or its stand-in."""
    name = probe_targets(headers).get(target.name, target.name)
    return target if name == target.name else stand_in(name) or target


def mark_delivery(delivery: NewDelivery, target: str, headers: Mapping[str, str]) -> NewDelivery:
    """Returns the delivery of a probe's test message, with the probe's headers and time limit. It is dropped if the
    probe names no target for it.
    """
    marked_headers = None if delivery.headers is None else {**delivery.headers, **mark_headers(headers)}
    if probe_targets(headers).get(target) == delivery.target:
        return replace(delivery, headers=marked_headers, expires=delivery.due + float(headers[_TIMEOUT_HEADER]))
    return replace(delivery, headers=marked_headers, state="dropped", reason=NOT_SENT)
