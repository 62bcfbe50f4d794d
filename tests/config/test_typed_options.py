"""An option means what its spelling says, or an error says what to write."""

from datetime import UTC, date, datetime
from pathlib import Path
from typing import Any

import pytest
from support.dry_runs import HEAD, run_command

from esb.admin.request_parsing import BadRequest, parse_time
from esb.config.policies.opening_hours import parse_closed_days, parse_hours
from esb.plugin.option_types import Duration, Percent, Rate, Size
from esb.redaction import Secrets


@pytest.mark.parametrize(
    ("text", "moment"),
    [
        ("20990101", datetime(2099, 1, 1, tzinfo=UTC)),
        ("2099-01-01", datetime(2099, 1, 1, tzinfo=UTC)),
        (" 2026-12-24 19:30", datetime(2026, 12, 24, 19, 30, tzinfo=UTC)),
        ("2026-12-24T19:30:00.5+01:00", datetime(2026, 12, 24, 18, 30, 0, 500_000, tzinfo=UTC)),
        ("20261224T193000Z", datetime(2026, 12, 24, 19, 30, tzinfo=UTC)),
        ("1798140600", datetime(2026, 12, 24, 19, 30, tzinfo=UTC)),
        (1798140600.0, datetime(2026, 12, 24, 19, 30, tzinfo=UTC)),
    ],
)
def test_a_time_is_the_one_that_was_typed(text: str | float, moment: datetime) -> None:
    assert parse_time(text) == moment.timestamp()


@pytest.mark.parametrize(
    "text",
    ["18.30", "2026", "202612", "2026-12-24 19.30", "2026-12-24 1930.5", "20261399", "24.12.2026", "1798140600000",
     "2026-12-24x19:30", "yesterday"],
)  # fmt: skip
def test_a_text_that_is_no_time_is_refused(text: str) -> None:
    with pytest.raises(BadRequest, match="is not a time. Write 2026-03-01"):
        parse_time(text)


def test_a_replay_refuses_a_text_that_is_no_time(tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text(HEAD + '[route.a]\nfrom = { file = "in" }\nto = ["out"]\n')
    words = ("messages", "replay", "--route", "a", "--target", "out", "--since", "18.30", "--diff")
    code, output = run_command(*words, "-f", str(tmp_path / "routes.toml"))
    assert (code, "is not a time. Write 2026-03-01" in output) == (2, True), output


@pytest.mark.parametrize(
    ("text", "long_form"),
    [
        ("Sun, Mon 08:00-12:00", "Sun 08:00-12:00, Mon 08:00-12:00"),
        ("Mon, Wed, Fri 06:00-22:00", "Mon 06:00-22:00, Wed 06:00-22:00, Fri 06:00-22:00"),
        ("Mon-Fri 06:00-12:00, 13:00-17:00", "Mon-Fri 06:00-12:00, Mon-Fri 13:00-17:00"),
        ("Mon, Tue 06:00-12:00, 13:00-17:00, Sat", "Mon-Tue 06:00-12:00, Mon-Tue 13:00-17:00, Sat 00:00-24:00"),
        ("06:00-12:00, 13:00-17:00", "Mon-Sun 06:00-12:00, Mon-Sun 13:00-17:00"),
        ("Sat, Sun", "Sat-Sun 00:00-24:00"),
    ],
)
def test_days_and_times_of_a_window_can_be_listed(text: str, long_form: str) -> None:
    assert parse_hours(text).spans == parse_hours(long_form).spans


@pytest.mark.parametrize(
    ("line", "first", "count"),
    [
        ("2026-12-25 Christmas", 25, 1),
        ("2026-12-24 - 2026-12-31 stocktaking", 24, 8),
        ("2026-12-24..2026-12-31", 24, 8),
        ("2026-12-24 to 2026-12-26 # again on 2026-12-28", 24, 3),
        ("2026-12-24, 2026-12-25, 2026-12-26", 24, 3),
        ("2026-12-24,2026-12-25..2026-12-26, closed", 24, 3),
        ("2026-12-25, Christmas", 25, 1),
        ("2026-12-25 1. Weihnachtstag", 25, 1),
        ("2026-12-26, 2. Weihnachtstag", 26, 1),
    ],
)
def test_every_closed_day_of_a_line_counts(line: str, first: int, count: int) -> None:
    assert parse_closed_days(line) == {date(2026, 12, first + number) for number in range(count)}


@pytest.mark.parametrize(
    "line",
    ["2026-12-24 - 31", "2026-12-24, 25", "2026-12-24 and 2026-12-25", "2026-12-31..2026-12-24", "2026-12-32",
     "2026-12-24..2062-12-31", "24.12.2026", "2026-12-24/2026-12-31"],
)  # fmt: skip
def test_closed_days_that_would_be_ignored_are_refused(line: str) -> None:
    with pytest.raises(ValueError, match=r"."):
        parse_closed_days(line)


def test_the_error_of_a_holiday_names_the_line(tmp_path: Path) -> None:
    (tmp_path / "lookups").mkdir()
    (tmp_path / "lookups/holidays.txt").write_text("# Closed\n\n2026-12-24 - 31\n")
    target = 'window = "06:00-22:00"\nexcept = "holidays.txt"\n'
    code, output = check(tmp_path, target)
    assert (code, "holidays.txt:3" in output, "2026-12-24..2026-12-31" in output) == (2, True, True)


def check(folder: Path, target: str, head: str = HEAD, source: str = 'match = "*"') -> tuple[int, str]:
    """Returns the exit code and the output of `esb check` for a configuration with this target."""
    route = f'[route.a]\nfrom = {{ file = "in", {source} }}\nto = ["out"]\n'
    (folder / "routes.toml").write_text(head + target + route)
    return run_command("check", "-f", str(folder / "routes.toml"))


@pytest.mark.parametrize(
    "target",
    ['timeout = "0s"', 'timeout = "0m"', 'expires = "0s"', '[retry.slow]\ntransient = { max_age = "0s" }',
     '[bus]\nstep_timeout = "0s"'],
)  # fmt: skip
def test_a_time_limit_of_nothing_is_refused(tmp_path: Path, target: str) -> None:
    head = HEAD.replace("[bus]\n", f"{target}\n") if "[bus]" in target else HEAD
    code, output = check(tmp_path, "" if "[bus]" in target else f"{target}\n", head)
    assert (code, "0 is no time at all" in output) == (2, True), output


def test_no_settling_time_is_allowed(tmp_path: Path) -> None:
    code, output = check(tmp_path, "", HEAD, 'settled = "0s"')
    assert code == 0, output


def dry_run(folder: Path, rows: str) -> tuple[int, str]:
    """Returns the exit code and the output of `esb send --dry` for a CSV file with dates."""
    route = """[route.a]
from = { file = "in" }
do = [{ read = "csv" }, { split = "rows" }, { set = { "body.day" = 'date(body.day, "%Y-%m-%d")' } }, { write = "json" }]
to = ["out"]
"""
    (folder / "routes.toml").write_text(HEAD + route)
    (folder / "a.csv").write_text(rows)
    return run_command("send", "a", str(folder / "a.csv"), "--dry", "-f", str(folder / "routes.toml"))


def test_a_dry_run_says_which_parts_fail_and_why(tmp_path: Path) -> None:
    code, output = dry_run(tmp_path, "day\n14.03.2026\n15.03.2026\n2026-03-16\n")
    assert code == 1
    assert "=> 2 parts quarantined; the first reason is:" in output
    assert '"14.03.2026" is not a date of the form' in output
    assert "-> out" in output


def test_a_dry_run_without_a_fault_ends_with_0(tmp_path: Path) -> None:
    code, output = dry_run(tmp_path, "day\n2026-03-16\n")
    assert (code, output.splitlines()[-1]) == (0, "=> split")


def test_a_dry_run_uses_the_date_of_today(tmp_path: Path) -> None:
    route = """[route.a]
from = { file = "in" }
do = [{ read = "json" }, { set = { "body.at" = "today" } }]
to = ["out"]
"""
    (tmp_path / "routes.toml").write_text(HEAD.replace('time_zone = "Europe/Berlin"', "") + route)
    (tmp_path / "a.json").write_text("{}")
    days = [datetime.now(UTC).date().isoformat()]
    _, output = run_command("send", "a", str(tmp_path / "a.json"), "--dry", "-f", str(tmp_path / "routes.toml"))
    days.append(datetime.now(UTC).date().isoformat())
    assert any(day in output for day in days)


@pytest.mark.parametrize(
    ("kind", "text", "short"),
    [(Duration, "30 s", "30s"), (Duration, "1 h 30 m", "1h30m"), (Duration, "500 ms", "500ms"), (Rate, "50 / s", "50/s"),
     (Size, "5 MB", "5MB"), (Percent, "20 %", "20%")],
)  # fmt: skip
def test_a_quantity_can_have_spaces(kind: Any, text: str, short: str) -> None:
    assert kind.parse(text) == kind.parse(short)


@pytest.mark.parametrize(
    ("kind", "text", "right"),
    [(Duration, "5 min", "5m"), (Duration, "1 day", "1d"), (Duration, "1 hour and 30 minutes", "1h30m"),
     (Duration, "1,5 h", "1.5h"), (Duration, "30", "30s"), (Duration, "30 Sec.", "30s"), (Rate, "50/min", "50/m"),
     (Rate, "50 / sec", "50/s"), (Rate, "50 per second", "50/s"), (Size, "10 KB", "10kB"), (Size, "5m", "5MB")],
)  # fmt: skip
def test_the_error_of_a_quantity_has_the_right_spelling(kind: Any, text: str, right: str) -> None:
    with pytest.raises(ValueError, match=f'write "{right}"'):
        kind.parse(text)
    assert kind.parse(right)


def test_a_quantity_that_is_not_understood_gets_an_example() -> None:
    for kind, text in ((Duration, "soon"), (Duration, "5 apples"), (Rate, "fast"), (Size, "big"), (Duration, "5 s 3")):
        with pytest.raises(ValueError, match="write for example"):
            kind.parse(text)


@pytest.mark.parametrize(
    ("content", "value"),
    [("token-42\n\n", "token-42"), ("token-42\r\n\r\n", "token-42"), ("\n \ntoken-42\n \n", "token-42"),
     ("-----\nkey\n-----\n", "-----\nkey\n-----"), ("pass word", "pass word")],
)  # fmt: skip
def test_blank_lines_are_no_part_of_a_secret(tmp_path: Path, content: str, value: str) -> None:
    (tmp_path / "erp.secret").write_bytes(content.encode())
    assert Secrets({"erp": "file:erp.secret"}, tmp_path).read("secret:erp") == value


@pytest.mark.parametrize(
    ("content", "state"), [("", "is empty"), (" \n\n", "is empty"), ("token-42 \n", "with a space at its beginning")]
)
def test_an_unusable_secret_is_named_by_the_check(tmp_path: Path, content: str, state: str) -> None:
    (tmp_path / "erp.secret").write_text(content)
    route = '[secrets]\nerp = "file:erp.secret"\n[route.a]\nfrom = { file = "in" }\nto = ["out"]\n'
    (tmp_path / "routes.toml").write_text(HEAD + route)
    code, output = run_command("secrets", "check", "-f", str(tmp_path / "routes.toml"))
    assert (code, state in output) == (1, True), output


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "content", "result"),
    [
        ([r"delimiter=\t"], "no\tname\n1\tBolt\n", '[{"no":"1","name":"Bolt"}]'),
        ([r"delimiter=\x09"], "no\tname\n1\tBolt\n", '[{"no":"1","name":"Bolt"}]'),
        (['delimiter="\\t"'], "no\tname\n1\tBolt\n", '[{"no":"1","name":"Bolt"}]'),
        (["delimiter=;"], "no;name\n1;Bolt\n", '[{"no":"1","name":"Bolt"}]'),
        (['types={ paid = "bool" }'], "no,paid\n1,true\n", '[{"no":"1","paid":true}]'),
        (['types={"paid": "bool"}'], "no,paid\n1,true\n", '[{"no":"1","paid":true}]'),
        (["columns=no,paid", "header=false"], "1,true\n", '[{"no":"1","paid":"true"}]'),
        (["columns=['no', 'paid']", "header=false"], "1,true\n", '[{"no":"1","paid":"true"}]'),
    ],
)
def test_options_of_a_format_can_be_typed_in_a_shell(
    tmp_path: Path, options: list[str], content: str, result: str
) -> None:
    (tmp_path / "a.csv").write_text(content)
    words = [word for option in options for word in ("--from-opt", option)]
    code, output = run_command("convert", "--from", "csv", *words, "--to", "json", str(tmp_path / "a.csv"))
    assert (code, output) == (0, result)


def test_an_option_with_names_says_how_it_is_typed(tmp_path: Path) -> None:
    (tmp_path / "a.csv").write_text("no\n1\n")
    options = ("--from", "csv", "--from-opt", "types=bool", "--to", "json")
    code, output = run_command("convert", *options, str(tmp_path / "a.csv"))
    assert (code, "types={ NAME =" in output) == (2, True)
