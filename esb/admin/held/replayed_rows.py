"""The rules of a replay for a part of many rows, and for a row that has left its part. Pure functions."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from esb.admin.store.replay import EncodedOutput
from esb.config.model import Config
from esb.engine.store.records import NewDelivery
from esb.errors import BodyDamaged
from esb.message.joined_rows import DeliveryRows, with_rows


def keep_rows(planned: Iterable[NewDelivery], rows: DeliveryRows, *, is_new_round: bool) -> tuple[NewDelivery, ...]:
    """The new deliveries of a message, without the rows that another message sends."""
    if rows.layout is None:
        return tuple(replace(new, values=rows.added_to(new.values)) for new in planned if new.target not in rows.others)
    unchanged = () if is_new_round else rows.unchanged
    return tuple(replace(new, values=with_rows(new.values, left=rows.left, unchanged=unchanged)) for new in planned)


def find_obstacle(planned: Iterable[NewDelivery], rows: DeliveryRows, target: str, config: Config) -> str:
    """The reason why the rows cannot move from their target to the planned ones; "" if there is none."""
    names = {new.target for new in planned}
    if not names or target in names:
        return ""
    if missing := [name for name in rows.others if name not in names]:
        return f"its part also went to {missing[0]}, so it is unclear which target takes the place of {target}"
    if names.issubset(rows.others):
        return "its part has gone to each target that it has now; discard it"
    single = sorted(name for name in names & config.targets.keys() if "rows" not in config.targets[name].traits)
    return f"it has many rows, and {single[0]} takes one message at a time" if single and rows.layout else ""


def pair_rows(
    before: bytes, old_values: Mapping[str, str], after: bytes, new_values: Mapping[str, str]
) -> dict[int, tuple[bytes, bytes]]:
    """The old and the new body of each row that would be sent, by its place; none for other bodies."""
    old, new = DeliveryRows.of(old_values), DeliveryRows.of(new_values)
    if not (old and old.layout and new and new.layout):
        return {}
    try:
        pairs = list(zip(old.layout.divide(before), new.layout.divide(after), strict=True))
    except BodyDamaged:  # the replay replaces it
        return {}
    return {at: pairs[at] for at in new.sent_positions()}


def without_rows(outputs: Sequence[EncodedOutput], unchanged: tuple[int, ...]) -> tuple[EncodedOutput, ...]:
    """The outputs for a replay of changes."""
    return tuple(
        replace(item, params=replace(item.params, values=with_rows(item.params.values, unchanged=unchanged)))
        for item in outputs
    )
