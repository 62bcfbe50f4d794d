"""Reads a time that a person has typed without an offset."""

from datetime import datetime, tzinfo

from esb.admin.request_values import BadRequest, parse_time
from esb.message.values.scalar_format import read_moment


def parse_wall_time(text: str) -> datetime | None:
    """A date or a time without an offset; None for any other text."""
    text = text.strip()
    try:
        if parse_time(text) is None or (text.replace(".", "").isdigit() and len(text) != len("20261224")):
            return None
        moment = read_moment(text)
    except BadRequest, ValueError:
        return None
    return None if moment.tzinfo else moment


def place_in_zone(wall: datetime, zone: tzinfo) -> datetime:
    """The moment at which the clocks of a zone show this time. Raises BadRequest when they skip or repeat it."""
    first = wall.replace(tzinfo=zone)
    second = wall.replace(tzinfo=zone, fold=1)
    if first.utcoffset() == second.utcoffset():
        return first
    fault = "occurs twice" if first.timestamp() < second.timestamp() else "does not exist"
    raise BadRequest(
        f"{wall:%Y-%m-%d %H:%M} {fault} in {zone}, because the clocks change. "
        f"Give another time, or write {first.isoformat()} or {second.isoformat()}"
    )
