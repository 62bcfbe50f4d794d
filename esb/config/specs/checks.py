"""The sections about the checks of a configuration: `[[test]]`, `[[probe]]` and `[[waive]]`."""

from collections.abc import Mapping
from datetime import date
from typing import Any, Literal

from msgspec import Struct

from esb.config.specs.components import Place
from esb.plugin.option_types import Duration


class ScenarioSpec(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A message for a route and its expected result: the common part of `[[test]]` and `[[probe]]`."""

    name: str
    place: Place
    route: str
    given: Mapping[str, Any]
    expect: Mapping[str, Any]


class TestSpec(ScenarioSpec, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One `[[test]]`. `crash` is the moment at which the bus is killed once: the message is stored and its sender
    has no answer yet; the sender has its answer; or a target has received the delivery and the outcome is not stored
    yet."""

    answers: Mapping[str, Any] = {}
    crash: Literal["after commit", "after answer", "after send"] | None = None


class ProbeSpec(ScenarioSpec, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One `[[probe]]`, sent through the running bus every `every`. `to` maps a target to the one that gets its
    deliveries, itself or a stand-in. Deliveries of targets that are not in `to` are not sent."""

    every: Duration
    to: Mapping[str, str] = {}


class Waiver(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One `[[waive]]`: warnings with this code at or below a place are accepted, for good or until a date.

    A waiver of W481 accepts one `doubt`. In a stored configuration it may name none, and then accepts all.
    """

    code: str
    at: str
    reason: str
    until: date | None = None
    doubt: str = ""
    place: Place

    def has_ended(self, today: date) -> bool:
        """Whether the last day of the waiver is before `today`."""
        return self.until is not None and self.until < today
