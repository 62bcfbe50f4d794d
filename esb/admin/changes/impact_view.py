"""The impact of a change on stored messages, as the plan and the canary show it."""

from collections.abc import Sequence
from typing import Annotated, TypedDict

from esb.admin.api.merge_rules import Identity
from esb.admin.api.payload_fields import NO_RIGHT
from esb.dry_run.differences import DifferenceKind


class ChangeJson(TypedDict):
    """A `PartChange` of the configuration in a response."""

    kind: str
    name: str
    said: str
    how: str


class DifferenceGroupJson(TypedDict):
    """The tested messages of one route that would change in the same way."""

    route: Identity[str]
    owner: str
    kind: Identity[DifferenceKind]
    what: Identity[str]
    count: int
    examples: Sequence[str]
    details: Sequence[str]
    effect: str
    fields: Sequence[str]
    trouble: str
    condition: str


class TargetImpactJson(TypedDict):
    """How many deliveries of one target would be changed, added and removed."""

    name: Identity[str]
    changed: int
    added: int
    removed: int


def _in_all(lists: Sequence[Sequence[str]]) -> list[str]:
    """Merges lists by intersection, so that a change counts as untested only if no worker or node has tested it."""
    return [item for item in lists[0] if all(item in other for other in lists[1:])]


class ImpactJson(TypedDict):
    """An `Impact` in a response."""

    looked: int
    same: int
    changed: int
    parts: int
    bare: int
    untried: int
    untried_causes: dict[str, int]
    cut: int
    unknown: int
    groups: list[DifferenceGroupJson]
    counts: dict[DifferenceKind, int]
    targets: list[TargetImpactJson]
    left_out: Annotated[list[str], _in_all]


def hide_in_impact(impact: ImpactJson) -> ImpactJson:
    """The impact of a change without the values and the reasons of its examples."""
    return {**impact, "groups": list(map(_hide_in_group, impact["groups"]))}


def _hide_in_group(group: DifferenceGroupJson) -> DifferenceGroupJson:
    trouble = group["trouble"] or NO_RIGHT
    what = group["what"] if trouble == group["effect"] else trouble
    return {**group, "what": what, "effect": trouble, "details": []}
