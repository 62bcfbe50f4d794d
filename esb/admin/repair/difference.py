"""The result of a comparison: a stored delivery, the wanted one, and the fact that stands between them."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.repair.families import Family, Member, Sent
from esb.admin.repair.kinds import Cause, Kind
from esb.admin.repair.pairing import Pairing, Routes, Wanted
from esb.engine.store.records import NewDelivery, StoredDelivery
from esb.message.delivery_marks import planned_values
from esb.message.diff import describe_changes
from esb.message.message import HOPS_HEADER


class Difference(Struct, frozen=True, kw_only=True):
    """One finding, with the delivery that is stored and the one that is `wanted`."""

    kind: Kind
    member: Member
    routes: Routes
    target: str = ""
    sent: Sent | None = None
    wanted: Wanted | None = None
    cause: Cause | None = None
    names: tuple[str, ...] = ()
    """The names that belong to the cause."""
    failure: str = ""
    """The planner's own words for the cause. They may have hidden values."""
    count: int = 1
    is_overtaken: bool = False
    """It is sent after a later message of its key."""
    replaced: int = 0
    """The number of its values that are left out for newer ones."""
    sides: Pairing | None = None

    @property
    def is_sent(self) -> bool:
        return self.kind in ("different", "missing")

    @property
    def position(self) -> int:
        """The position of a row in its stored delivery."""
        return (self.sent.position or 0) if self.sent else 0

    @property
    def note(self) -> str:
        return self.cause.value.format(*self.names) if self.cause else ""

    def because(self, cause: Cause, *names: str, kind: Kind | None = None) -> Difference:
        return replace(self, kind=kind or self.kind, cause=cause, names=names)

    def left_out(self, cause: Cause | None, *names: str) -> Difference:
        """The finding with this obstacle, if there is one."""
        return self.because(cause, *names, kind="left_out") if cause else self

    def describe(self) -> list[str]:
        """The changes of a pair, without hidden values. Blocks."""
        if not (self.sent and self.wanted and self.sides):
            return []
        mask = self.sides.find_hidden()
        tree = self.sides.inputs.replanner.tree
        old = self.sent.read_body() or b""
        if old != self.wanted.body:
            media = (self.sent.delivery.media, self.wanted.delivery.media)
            changes = list(describe_changes(old, self.wanted.body, media, tree, mask))
        else:
            request = self.sides.compare_requests(self.sent, self.wanted)
            changes = [] if request is None else list(request.describe(tree, mask))
        changes += self.sides.list_other_settings(self.sent, self.wanted)
        return [*changes, *list_other_marks(self.sent.delivery, self.wanted.delivery)]


class Compared(Struct, frozen=True):
    family: Family
    differences: Sequence[Difference]

    @property
    def is_ready(self) -> bool:
        """Whether a run changes something."""
        return any(item.is_sent or item.kind == "withdrawn" for item in self.differences)


def list_other_marks(old: StoredDelivery, new: NewDelivery) -> list[str]:
    """The differences apart from the body. A replaced output keeps the values of older plans too."""
    found = []
    if not planned_values(new.values).items() <= old.values.items():
        found.append("another address")
    if {**old.headers, HOPS_HEADER: ""} != {**(new.headers or {}), HOPS_HEADER: ""}:
        found.append("another set of headers")
    return found
