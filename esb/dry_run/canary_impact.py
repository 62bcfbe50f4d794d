"""Adds the differences that a canary makes to the impact of a change."""

from collections import Counter
from collections.abc import Collection, Sequence
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from esb.config.model import Config
from esb.dry_run.impact import ChangedMessages, Impact, PlannedConfig, compare_stores


class CanaryShare(Struct, frozen=True, kw_only=True):
    """The configuration that gets a `share` of the messages, with the `routes` and `files` in which it differs."""

    config: Config
    share: str
    routes: frozenset[str]
    files: Collection[str]


async def with_canary(
    own: tuple[Impact, ChangedMessages], stores: Sequence[Path], last: int, wanted: PlannedConfig, canary: CanaryShare
) -> Impact:
    """Compares the canary with the `wanted` configuration, and adds the result to the `own` impact of that one.

    Any message may fall to the canary, so each counts as changed if one of the two configurations changes it.
    """
    impact, changed = own
    sides = wanted, (canary.config, wanted[1])
    tried, changed_by_canary = await compare_stores(stores, last, *sides, canary.routes, canary.files)
    further = len(changed_by_canary.keys() - changed.keys())
    kinds = (kind for uid, found in changed_by_canary.items() for kind in found - changed.get(uid, frozenset()))
    condition = f"if the canary gets them ({canary.share})"
    groups = [replace(group, what=f"{group.what}, {condition}", condition=condition) for group in tried.groups]
    return replace(
        impact,
        same=max(0, min(impact.same - further, tried.same)),
        changed=impact.changed + further,
        bare=max(impact.bare, tried.bare),
        untried=max(impact.untried, tried.untried),
        untried_causes=impact.untried_causes if impact.untried >= tried.untried else tried.untried_causes,
        cut=max(impact.cut, tried.cut),
        unknown=max(impact.unknown, tried.unknown),
        groups=[*impact.groups, *groups],
        counts=dict(Counter(impact.counts) + Counter(kinds)),
        left_out=[*impact.left_out, *(f"in the canary, {part}" for part in tried.left_out)],
    )
