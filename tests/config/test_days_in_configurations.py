"""`esb check` reads the date formats and holidays of a whole configuration, and days pass through its steps."""

import json
from pathlib import Path

import pytest
from support.days import configure, delivered

from esb.config.loader import load
from esb.config.sections.tables.table_uses import find_table_uses
from esb.plugin.registry import load_plugins

DAY = 'date(body.day, "%d.%m.%Y")'
DUE = """{ set = { "body.due" = 'addWorkdays(body.day, 2, "closed.txt")' } }, { write = "json" }"""


def write(file: Path, text: str) -> None:
    file.parent.mkdir(exist_ok=True)
    file.write_text(text)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "more"),
    [
        (f"""{{ template = "text", text = '{{{DAY}}}' }}""", ""),
        (f"""{{ set = {{ "body" = '[{DAY}]' }} }}, {{ write = "json" }}""", ""),
        ('{ map = "m" }, { write = "json" }', f"[map.m]\nday = 'default({DAY}, null)'"),
    ],
)
def test_a_date_that_is_written_out_is_a_day(tmp_path: Path, steps: str, more: str) -> None:
    assert "W45" not in configure(tmp_path, steps, more)
    assert delivered(tmp_path, {"day": "01.01.2027"}).strip('"[]{}').endswith("2027-01-01")


def test_a_timestamp_of_any_origin_is_written_in_the_zone_of_the_bus(tmp_path: Path) -> None:
    steps = (
        """{ set = { "body" = '[var.at, string(var.at), hl7Time(body), timestamp(var.at)]' } }, { write = "json" }"""
    )
    configure(tmp_path, steps, more="[var]\nat = 2026-06-10T12:00:00Z")
    assert set(json.loads(delivered(tmp_path, "202606102100+0900"))) == {"2026-06-10T14:00:00+02:00"}


def test_the_formats_of_csv_templates_and_field_lists_are_checked(tmp_path: Path) -> None:
    assert "E450" in configure(tmp_path, '{ write = "csv", dates = "dd.MM.yyyy" }')
    assert "E450" in configure(tmp_path, """{ template = "text", text = '{formatDate(now, "yyyy")}' }""")
    write(tmp_path / "contracts" / "a@1.toml", '[field]\nday = { type = "date", format = "%Y-%M-%d" }')
    assert "a@1.toml:2:33 E450" in configure(tmp_path, '{ check = "a@1" }')


@pytest.mark.slow
def test_csv_writes_utc_where_its_format_says_so(tmp_path: Path) -> None:
    steps = """{ set = { "body.at" = 'timestamp(body.at)' } }, { write = "csv", dates = "%FT%TZ" }"""
    configure(tmp_path, steps)
    assert delivered(tmp_path, {"at": "2026-06-10T12:00:00Z"}).split() == ["at", "2026-06-10T12:00:00Z"]


def test_a_day_is_its_text_in_a_header_and_as_the_name_of_a_group(tmp_path: Path) -> None:
    grouped = f"""'[header.day].groupBy(x, {DAY})'"""
    configure(
        tmp_path,
        f"""{{ set = {{ "header.day" = '{DAY}' }} }}, {{ set = {{ body = {grouped} }} }}, {{ write = "json" }}""",
    )
    assert json.loads(delivered(tmp_path, {"day": "01.01.2027"})) == {"2027-01-01": ["2027-01-01"]}


def test_a_day_keeps_contracts_that_ask_for_a_date_or_its_text(tmp_path: Path) -> None:
    write(tmp_path / "contracts" / "a@1.toml", '[field]\nday = { type = "date" }\ntext = { type = "text" }')
    write(tmp_path / "contracts" / "b@1.json", '{"properties": {"day": {"type": "string", "format": "date"}}}')
    steps = '{ map = "m" }, { check = "a@1" }, { check = "b@1" }, { write = "json" }'
    configure(tmp_path, steps, more=f"[map.m]\nday = '{DAY}'\ntext = '{DAY}'")
    assert json.loads(delivered(tmp_path, {"day": "01.01.2027"})) == {"day": "2027-01-01", "text": "2027-01-01"}


@pytest.mark.slow
def test_workdays_leave_out_the_days_of_a_checked_file(tmp_path: Path) -> None:
    assert "E451" in configure(tmp_path, DUE)
    write(tmp_path / "lookups" / "closed.txt", "2026-12-25 Christmas\nNew Year\n")
    assert 'lookups/closed.txt:2 "New Year" is not a date' in configure(tmp_path, DUE)
    write(tmp_path / "lookups" / "closed.txt", "2026-12-25 Christmas\n2026-12-28..2026-12-29\n")
    assert "E451" not in configure(tmp_path, DUE)
    assert json.loads(delivered(tmp_path, {"day": "2026-12-23"}))["due"] == "2026-12-30"


def test_a_file_of_holidays_is_a_table_of_the_configuration(tmp_path: Path) -> None:
    configs = []
    for days in ("2026-12-25", "2026-12-26"):
        write(tmp_path / "lookups" / "closed.txt", days)
        configure(tmp_path, DUE)
        configs.append(load(tmp_path / "routes.toml", load_plugins()))
    assert configs[0].hash != configs[1].hash
    assert configs[0].holiday_files == {"closed.txt": b"2026-12-25"}
    assert [(use.kind, use.file) for use in find_table_uses(configs[0])] == [("holidays", "closed.txt")]


def test_a_template_in_a_file_finds_its_holidays(tmp_path: Path) -> None:
    write(tmp_path / "lookups" / "closed.txt", "2026-12-25")
    write(tmp_path / "maps" / "letter.txt", "due {addWorkdays(body.day, 1, 'closed.txt')}")
    configure(tmp_path, '{ template = "text", file = "maps/letter.txt" }')
    assert delivered(tmp_path, {"day": "2026-12-24"}) == "due 2026-12-28"
