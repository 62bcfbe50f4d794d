"""Checks whether a replay can send a row of a split to other targets."""

from esb.admin.repair.comparison import DeliveryDifference
from esb.admin.repair.families import Sent
from esb.config.model import Config
from esb.message.csv.joined_rows import DeliveryRows


class RowsApart(Exception):
    """Says why a replay cannot redirect a row to other targets.

    It concerns a row that a release up to 1.0 has taken out of its part.
    """


def check_move(sent: Sent, row: DeliveryDifference, config: Config) -> None:
    """Checks that a replay can redirect a row of a split from its target, given the other targets of its part.

    Raises RowsApart if it cannot.
    """
    rows = DeliveryRows.of(sent.delivery.values)
    targets = {one.target for one in row.sides.wanted} if row.sides else set()
    if rows is None or not targets:
        return
    for name in sorted(set(rows.others) - targets):
        other, own = (config.names.shown("target", target) for target in (name, row.target))
        raise RowsApart(f"its part also went to {other}, so it is unclear which target takes the place of {own}")
    if targets.issubset(rows.others):
        raise RowsApart("each target that it has now has got its part already. Discard it")
