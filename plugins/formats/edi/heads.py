"""Completes the headers of interchanges, groups and messages for writing: a map names the partners, and the rest has
defaults.
"""

from collections.abc import Mapping
from datetime import date, datetime, timedelta, tzinfo
from decimal import Decimal
from typing import Any, Final

from esb_plugins.formats.edi.standards import POSITION, UNCOUNTED, X12, Level, Standard

from esb import EncodeError, element_text, note_changed_day, read_moment, spell_number, time_of

Head = dict[str, str]

ISA_WIDTHS: Final = (2, 10, 2, 10, 2, 15, 2, 15, 6, 4, 1, 5, 9, 1, 1)
_ISA_DEFAULTS: Final = frozendict(
    authorization_qualifier="00",
    password_qualifier="00",
    sender_qualifier="ZZ",
    recipient_qualifier="ZZ",
    ack_requested="0",
    usage="P",
)
_GROUP_TYPES: Final = {
    "204": "SM", "210": "IM", "214": "QM", "270": "HS", "271": "HB", "276": "HR", "277": "HN", "278": "HI", "810": "IN",
    "820": "RA", "834": "BE", "835": "HP", "837": "HC", "846": "IB", "850": "PO", "855": "PR", "856": "SH", "860": "PC",
    "940": "OW", "945": "SW", "997": "FA", "999": "FA",
}  # fmt: skip
"""The functional identifier (GS01) of common X12 messages."""
_STYLE_FIELDS: Final = frozendict({"UNB": "decimal_mark", "ISA": "separators"})
_HINTS: Final = frozendict({"date": ". Set it, for example to now"})


def spell_value(value: Any, place: str, decimal_mark: str = ".") -> str:
    """The text of one value. Raises EncodeError for a value that has no single spelling in EDI."""
    value = element_text(value)
    day = time_of(value)
    if type(day) is date:
        return day.isoformat().replace("-", "")
    if value is None or isinstance(value, str):
        return value or ""
    if isinstance(value, (int, float, Decimal)) and not isinstance(value, bool):
        try:
            exact = Decimal(repr(value)) if isinstance(value, float) else value
            return spell_number(exact).replace(".", decimal_mark)
        except ValueError as error:
            raise EncodeError(f"{place}: {error}", code="M226", place=place) from None
    hint = '. Use formatDate(t, "%Y%m%d")' if isinstance(value, (date, timedelta)) else ""
    raise EncodeError(f"{place} must be a string or a number{hint}", place=place)


def interchange_head(standard: Standard, given: Any, group: Any, place: str, zone: tzinfo) -> Head:
    """Returns the checked fields of an interchange header (UNB or ISA), with defaults. ISA takes its version from the
    `group`.
    """
    given = _with_local_time(_as_map(given, place), place, zone)
    is_long = standard is not X12 and spell_value(given.get("version"), place) >= "4"
    head = _spell_head(standard.interchange, given, place, long_year=is_long)
    if standard is X12:
        version = spell_value(group.get("version"), place) if isinstance(group, Mapping) else ""
        head = _with_defaults(head, {**_ISA_DEFAULTS, "version": version[:5]})
    else:
        head = _with_defaults(head, {"syntax": "UNOC", "version": "3"})
    head = _with_defaults(head, {"reference": UNCOUNTED})
    _require(head, place, "sender", "recipient", "date")
    if standard is X12:
        hint = '. Write group.version, for example "004010"'
        _require(head, place, "time", "version", hint=hint if head["time"] else "")
        _require_number(head, place)
        head["reference"] = head["reference"].zfill(9)
        for name, width in zip(standard.interchange.positions, ISA_WIDTHS, strict=True):
            _require_width(head, name, width, place)
    else:
        _require(head, place, *(() if "time" in given else ("time",)))
        _require_width(head, "reference", standard.reference_digits, place)
    return head


def group_head(standard: Standard, given: Any, interchange: Head, message_type: str, place: str, zone: tzinfo) -> Head:
    """Returns the checked fields of a group header (UNG or GS), with defaults from its interchange.

    Without a reference it is counted if its interchange is; else the reference stays empty.
    """
    is_long = standard is X12 or interchange["version"] >= "4"
    head = _spell_head(standard.group, _with_local_time(_as_map(given, place), place, zone), place, long_year=is_long)
    defaults = {name: interchange[name] for name in ("sender", "recipient", "date", "time")}
    if interchange["reference"] == UNCOUNTED:
        defaults["reference"] = UNCOUNTED
    if standard is not X12:
        return _with_defaults(head, {**defaults, "type": message_type, "agency": "UN"})
    defaults |= {"date": f"20{interchange['date']}", "type": _GROUP_TYPES.get(message_type, ""), "agency": "X"}
    head = _with_defaults(head, defaults)
    _require(head, place, "type", "version")
    _require_number(head, place)
    return head


def message_head(standard: Standard, given: Mapping[str, Any], place: str) -> Head:
    """Returns the checked fields of a message header (UNH or ST). Its reference stays empty when the tree has none."""
    head = _spell_head(standard.message, given, place, long_year=False)
    _require(head, place, "type")
    if standard is X12:
        return head
    _require(head, place, "version", "release", hint='. Write for example version "D" and release "96A"')
    return _with_defaults(head, {"agency": "UN"})


def guide_of(message_type: str, group_version: str) -> str:
    """Returns the name of the implementation guide for ST03, or "" if none belongs there.

    Since 5010 the guides demand their name from GS08 there, except for that of the 835.
    """
    is_guide = group_version[:6] >= "005010" and group_version[6:7] == "X"
    return group_version if is_guide and message_type not in ("835", "997") else ""


def merge_heads(own: Any, common: Any) -> Any:
    """Merges the fields of one message's envelope header with those that the body gives to all its messages, which
    win.
    """
    return {**own, **common} if isinstance(own, Mapping) and isinstance(common, Mapping) else common


def _as_map(given: Any, place: str) -> Mapping[str, Any]:
    if not isinstance(given, Mapping):
        raise EncodeError(f"{place} must be an object with the fields of the envelope", place=place)
    return given


def _with_local_time(given: Mapping[str, Any], place: str, zone: tzinfo) -> Mapping[str, Any]:
    """Converts a timestamp in the field `date` of an EDI envelope header to `zone`, because the header has no UTC
    offset.
    """
    moment = given.get("date")
    try:
        if isinstance(moment, str) and moment[4:5] == "-":  # a timestamp that was stored as JSON
            moment = read_moment(moment)
        if not isinstance(moment, datetime):
            return given
        note_changed_day(moment, zone)
        return {**given, "date": moment if moment.tzinfo is None else moment.astimezone(zone)}
    except ValueError, OverflowError:
        raise EncodeError(f"{place}.date is not a date", place=f"{place}.date") from None


def _spell_head(level: Level, given: Mapping[str, Any], place: str, *, long_year: bool) -> Head:
    """Converts the given fields of a header to texts, and refuses unknown ones. A `date` that is a timestamp gives the
    `time` too.
    """
    for name in given:
        if name in level.positions or name == _STYLE_FIELDS.get(level.head):
            continue
        if level.head == "ISA" or not POSITION.fullmatch(str(name)):
            text = f"{place}.{name!s:.60} is no field of {level.head}. Its fields are {', '.join(level.positions)}"
            raise EncodeError(text, code="M224", place=place)
    moment = given.get("date")
    if isinstance(moment, datetime):
        given = {**given, "date": f"{moment:%Y%m%d}"[0 if long_year else 2 :], "time": f"{moment:%H%M}"}
    elif isinstance(moment, date):
        given = {**given, "date": f"{moment:%Y%m%d}"[0 if long_year else 2 :]}
    spelled = {
        name: one if isinstance(one, str) else spell_value(one, f"{place}.{name}") for name, one in given.items()
    }
    return dict.fromkeys(level.positions, "") | spelled


def _with_defaults(head: Head, defaults: Mapping[str, str]) -> Head:
    return head | {name: value for name, value in defaults.items() if not head[name]}


def _require(head: Head, place: str, *names: str, hint: str = "") -> None:
    for name in names:
        if not head[name]:
            raise EncodeError(f"{place}.{name} is missing{hint or _HINTS.get(name, '')}", place=f"{place}.{name}")


def _require_width(head: Head, name: str, width: int, place: str) -> None:
    if len(head[name]) > width:
        raise EncodeError(f"{place}.{name} has more than {width} characters", code="M389", place=f"{place}.{name}")


def _require_number(head: Head, place: str) -> None:
    if head["reference"] != UNCOUNTED and (head["reference"].strip("0123456789") or len(head["reference"]) > 9):
        text = f"{place}.reference must be a number of up to 9 digits. Leave it out to get the next one"
        raise EncodeError(text, code="M389", place=f"{place}.reference")
