"""The target `any_of`: combines several targets into one, for load balancing or failover."""

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from itertools import count
from typing import Any

from msgspec import Struct

from esb import ChoiceTemplate, Component, Context, Delivery, OptionError, Percent, hook

_COMPARE_HINT = 'write by = "share:{body.id}", shares = { new = "5%" } beside it'
SELECTION_MODES = ("order", "round-robin", "weight", "sticky:{CEL}", "share:{CEL}")


class AnyOfOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the target `any_of`: its `members`, and `by` which rule a member is chosen.

    `weights` need `by = "weight"`, `shares` need `by = "share:{CEL}"`. `share_ids`: all members recognise the same
    delivery ids. `compare`: members with a share get copies, the others get all deliveries.
    """

    members: tuple[str, ...]
    by: ChoiceTemplate = ChoiceTemplate("order")
    weights: Mapping[str, int] = {}
    shares: Mapping[str, Percent] = {}
    share_ids: bool = False
    compare: bool = False


class AnyOf:
    """Decides the order in which the members are tried. The bus tries them, skips unavailable ones, and uses the same
    delivery id for all."""

    def __init__(self, options: AnyOfOptions, stored_names: Mapping[str, str] = {}) -> None:
        self._seeds = {name: stored_names.get(name, name) for name in options.members}
        self.share_ids = options.share_ids
        self._members = options.members
        self._cycle = [name for name in options.members for _ in range(options.weights.get(name, 1))]
        self._turn_counter = count()
        self._options = options
        self.receiving_members = [name for name in options.members if not (options.compare and name in options.shares)]

    def order(self, delivery: Delivery) -> Sequence[str]:
        """Returns the targets of the group in the order in which a delivery tries them, as the option `by` says."""
        mode, _, key = delivery.values["by"].partition(":")
        if mode == "order":
            return self._members
        if mode == "sticky":
            return sorted(
                self._members, key=lambda name: hashlib.sha256(f"{self._seeds[name]} {key}".encode()).digest()
            )
        if self._options.compare:
            return self.receiving_members
        if mode == "share":
            return list(dict.fromkeys((member_for_key(self._options, key), *self._members)))
        turn = next(self._turn_counter) % len(self._cycle)
        return list(dict.fromkeys((*self._cycle[turn:], *self._cycle)))


def member_for_key(options: AnyOfOptions, key: str) -> str:
    """Returns the member whose share contains this key, or else the first member without a share. A key stays in a
    share that grows."""
    point = int.from_bytes(hashlib.sha256(key.encode()).digest()[:8]) / 2**64
    for name, share in options.shares.items():
        if point < share:
            return name
        point -= share
    return next(name for name in options.members if name not in options.shares)


def compared_members(options: AnyOfOptions, values: Mapping[str, str]) -> Sequence[str]:
    """Returns the members that get a copy of a delivery with these values, so that their outcome can be compared."""
    if not options.compare:
        return ()
    name = member_for_key(options, values["by"].partition(":")[2])
    return (name,) if name in options.shares else ()


def check_options(options: AnyOfOptions) -> None:
    """Raises OptionError unless there are several different members, and `by` fits `weights`, `shares` and
    `compare`.
    """
    by = options.by
    if len(set(options.members)) < max(2, len(options.members)):
        raise OptionError(
            "members", "any_of needs several different targets", 'write any_of = ["erp1", "erp2"]', code="E362"
        )
    if by not in SELECTION_MODES[:3] and not (by.startswith(("sticky:", "share:")) and "{" in by):
        reason = f'by cannot be "{by}"'
        raise OptionError("by", reason, f"write one of {', '.join(SELECTION_MODES)}", code="E363")
    unknown = sorted(set(options.weights) - set(options.members))
    if unknown or (by == "weight") != bool(options.weights) or min(options.weights.values(), default=1) < 1:
        reason = (
            f"{unknown[0]} is not in any_of"
            if unknown
            else ('weights must be integers of at least 1, and need by = "weight"')
        )
        raise OptionError("weights", reason, 'write by = "weight", weights = { erp1 = 3 }', code="E363")
    if set(options.shares) - set(options.members) or by.startswith("share:") != bool(options.shares):
        reason = 'shares must name targets of any_of, and need by = "share:{CEL}"'
        raise OptionError("shares", reason, 'write by = "share:{body.id}", shares = { new = "5%" }', code="E363")
    if options.compare and not options.shares:
        raise OptionError("compare", "compare needs shares", _COMPARE_HINT, code="E363")
    if sum(options.shares.values()) > 1 or len(options.shares) == len(options.members):
        reason = "one target must have no share, because it gets the rest"
        raise OptionError("shares", reason, "remove the share of the target that gets the rest", code="E363")


def _open(options: AnyOfOptions, context: Context) -> AbstractAsyncContextManager[AnyOf]:
    return nullcontext(AnyOf(options, context.stored_names))


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="target",
            name="any_of",
            about="Distributes deliveries to several targets: each delivery goes to one of them",
            options=AnyOfOptions,
            main="members",
            open=_open,
            trusted=True,
            example="""[target.erp1]
http = "POST https://erp1.example.org/orders"

[target.erp2]
http = "POST https://erp2.example.org/orders"

[target.erp]
any_of = ["erp1", "erp2"]""",
            idempotent="yes",
            check=check_options,
            targets=lambda options: options.members,
            shadow_targets=compared_members,
        )
    ]
