"""The rows of a split that the bus gives to a target together, as one part."""

from collections.abc import Mapping, Sequence
from typing import Any, Protocol, cast

from esb import Delivery


class RowsOfPart(Protocol):
    """The further members of the deliveries of a part, with which a target needs no delivery for each row.

    `part` has all that the rows share. `trees` are known only at the first attempt. With a `sequence` no row may
    pass one that waits.
    """

    part: Delivery
    sequence: str | None
    ids: Sequence[str]
    bodies: Sequence[bytes]
    trees: Sequence[Mapping[str, Any]] | None


def find_part(deliveries: Mapping[int, Delivery]) -> RowsOfPart | None:
    """Returns the deliveries of one call as a part, or None if they are single ones."""
    return cast(RowsOfPart, deliveries) if hasattr(deliveries, "trees") else None
