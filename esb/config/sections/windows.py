"""`window` and `except`: the hours in which a target or a source may work."""

from datetime import date
from pathlib import Path

from msgspec.structs import replace

from esb.config.policies.opening_hours import HolidayOptions, OpeningHours, parse_hours
from esb.config.sections.parse_context import ParseContext
from esb.config.sections.section_reader import SectionReader
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER
from esb.config.sections.tables.holidays import CLOSED_DAYS_HINT, MISSING_FILE_HINT, read_closed_days
from esb.config.specs.components import Place
from esb.config.toml.structs import convert


def read_window(context: ParseContext, section: SectionReader, place: Place) -> OpeningHours | None:
    """The hours of `window`, without the days in the file that `except` names."""
    text = section.text("window", None)
    file = _read_file_name(context, section, place)
    if text is None:
        if file is not None:
            context.report_invalid(
                (*place, "except"), "except needs a window", 'write window = "Mon-Fri 06:00-22:00" too'
            )
        return None
    try:
        hours = parse_hours(text)
    except ValueError as error:
        message, _, hint = str(error).partition("; ")
        context.report_invalid((*place, "window"), message, hint)
        return None
    return hours if file is None else replace(hours, out=_read_dates(context, file, (*place, "except")))


def _read_file_name(context: ParseContext, section: SectionReader, place: Place) -> str | None:
    if (value := section.long_form("except")) is None:
        name: str | None = section.text("except", None)
        return name
    options = convert(value, HolidayOptions, (*place, "except"), context.diagnostics)
    return None if options is None else options.table


def _read_dates(context: ParseContext, name: str, place: Place) -> frozenset[date]:
    """Reads a file with closed days: dates, lists and ranges, each line with an optional remark."""
    path = context.base_folder / LOOKUPS_FOLDER / Path(name).name
    if Path(name).name != name or not path.is_file():
        context.report_invalid(place, f"file not found: {LOOKUPS_FOLDER}/{name}", MISSING_FILE_HINT)
        return frozenset()
    content = context.diagnostics.source_map.stored_tables.get(f"{LOOKUPS_FOLDER}/{name}", path.read_bytes())
    days, faults = read_closed_days(name, content)
    for message in faults:
        context.report_invalid(place, message, CLOSED_DAYS_HINT)
    return days
