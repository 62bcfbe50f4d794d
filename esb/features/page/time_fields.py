"""Times in the fields of a form, which have no offset."""

from contextlib import suppress
from datetime import datetime, tzinfo

from esb.admin.request_parsing import BadRequest, parse_past_time
from esb.admin.typed_times import parse_wall_time, place_in_zone


def with_offset(text: str, zone: tzinfo) -> str:
    """Adds the offset of the page's time zone to a time from a form.

    Any other text stays as it is. Raises BadRequest.
    """
    wall = parse_wall_time(text)
    return text if wall is None else place_in_zone(wall, zone).isoformat()


def as_local(text: str, zone: tzinfo) -> str:
    """Converts a time to the value of a form field in this zone. Returns "" for a text that is no time."""
    with suppress(BadRequest, ValueError, OverflowError):
        if (seconds := parse_past_time(text)) is not None:
            return datetime.fromtimestamp(seconds, zone).replace(tzinfo=None).isoformat(timespec="seconds")
    return ""
