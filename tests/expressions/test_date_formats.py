"""Date formats read and write what they say, and one that cannot be meant is reported."""

from datetime import UTC, date, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.days import findings, result

from esb.errors import ExpressionError
from esb.message.dates.date_format import parse_format
from esb.message.dates.names import LANGUAGES
from esb.message.dates.reading import read_date
from esb.message.dates.writing import write_date

NOON = datetime(2026, 6, 10, 12, tzinfo=UTC)
BOTH_WAYS = [
    ("%Y-%m-%dT%H:%M:%SZ", "2026-06-10T12:00:00Z"),
    ("%FT%T.000Z", "2026-06-10T12:00:00.000Z"),
    ("%Y%m%d%H%M%S+0000", "20260610120000+0000"),
    ("%F %R+05:30", "2026-06-10 17:30+05:30"),
    ("%a, %d %b %Y %T GMT", "Wed, 10 Jun 2026 12:00:00 GMT"),
    ("%F %T GMT%z", "2026-06-10 14:00:00 GMT+0200"),
    ("%F %T.%L%:z", "2026-06-10 14:00:00.000+02:00"),
    ("%F %R %Z", "2026-06-10 14:00 CEST"),
    ("Zeit %-d.%-m.%y %I:%M %p", "Zeit 10.6.26 02:00 PM"),
    ("%G-W%V-%u %H", "2026-W24-3 14"),
    ("%s", "1781092800"),
    ("%s%3f", "1781092800000"),
]


@pytest.mark.parametrize(("form", "text"), BOTH_WAYS)
def test_a_moment_is_written_and_read_in_the_zone_that_the_format_names(form: str, text: str) -> None:
    assert result(f'formatDate(timestamp(body), "{form}")', NOON.isoformat()) == text
    assert result(f'date(body, "{form}")', text) == NOON
    assert findings(f'formatDate(date(body, "{form}"), "{form}")') == ()


@pytest.mark.parametrize(
    ("form", "text"),
    [
        ("%F %R %Z", "2026-06-10 12:00 UTC"),
        ("%F %R %Z", "2026-06-10 12:00 gmt"),
        ("%F %R %Z", "2026-06-10 21:00 Asia/Tokyo"),
        ("%F %R %z (%Z)", "2026-06-10 08:00 -0400 (EDT)"),
        ("%F %H:%M %p", "2026-06-10 02:00 PM"),
        ("%F %H:%M %p", "2026-06-10 14:00 PM"),
        ("%F %H:%M %p%z", "2026-06-10 12:00 AM-1200"),
    ],
)
def test_no_part_of_a_text_is_ignored(form: str, text: str) -> None:
    assert result(f'date(body, "{form}")', text) == NOON


@pytest.mark.parametrize(
    ("form", "text"),
    [("%F %R %Z", "2026-06-10 12:00 CST"), ("%F %R %Z", "2026-06-10 12:00 CET"), ("%F %R %p", "2026-06-10 14:00 AM"),
     ("%Y %j", "2026 366"), ("%F", "2026-02-30")],
)  # fmt: skip
def test_a_text_that_names_no_certain_moment_is_refused(form: str, text: str) -> None:
    with pytest.raises(ExpressionError) as refused:
        result(f'date(body, "{form}")', text)
    assert refused.value.code == "M259"


@pytest.mark.parametrize(
    ("call", "form", "meant"),
    [
        ("formatDate", "dd.MM.yyyy", "%d.%m.%Y"),
        ("formatDate", "yyyy-MM-dd'T'HH:mm:ss.SSSXXX", "%Y-%m-%dT%H:%M:%S.%3f%:z"),
        ("formatDate", "dd/mm/yyyy hh:mm", "%d/%m/%Y %H:%M"),
        ("formatDate", "YYYY-MM-DD HH24:MI:SS", "%Y-%m-%d %H:%M:%S"),
        ("formatDate", "YYYYMMDDHH24MISS", "%Y%m%d%H%M%S"),
        ("formatDate", "yyyyDDD", "%Y%j"),
        ("formatDate", "HH:mm:ss.SS", "%H:%M:%S.%2f"),
        ("formatDate", "yyyy-MM-ddTHH:mm:ss.f", "%Y-%m-%dT%H:%M:%S.%1f"),
        ("formatDate", "M/d/yyyy h:mm tt", "%-m/%-d/%Y %-I:%M %p"),
        ("formatDate", "%Y-MM-dd", "%Y-%m-%d"),
        ("formatDate", "%Y-%m-%d %H:%m", "%Y-%m-%d %H:%M"),
        ("formatDate", "%Y%m%d%H%m%s", "%Y%m%d%H%M%S"),
        ("formatDate", "%h:%i", "%H:%M"),
        ("formatDate", "%I:%M", "%H:%M"),
        ("formatDate", "%G-%m-%d", "%Y-%m-%d"),
        ("formatDate", "%Y-W%V", "%G-W%V"),
        ("formatDate", "%Y-%m-%D", "%Y-%m-%d"),
        ("date", "%Y-%M-%d", "%Y-%m-%d"),
        ("date", "%d.%M.%Y %H:%M", "%d.%m.%Y %H:%M"),
        ("date", "%b %d %H:%M:%S", "%Y %b %d %H:%M:%S"),
        ("plainDate", "%d.%m.%Y %d", "%d.%m.%Y"),
        ("plainDate", "yyyyMMdd", "%Y%m%d"),
    ],
)
def test_a_format_that_cannot_be_meant_is_reported_with_the_probable_one(call: str, form: str, meant: str) -> None:
    [finding] = findings(f'{call}(body, "{form}")')
    assert (finding.code, finding.severity) == ("E450", "error")
    assert f'"{meant}"' in finding.hint
    with pytest.raises(ExpressionError) as refused:
        result(f"{call}('2026-06-10', body)", form)
    assert refused.value.code == "M460"


@pytest.mark.parametrize(
    "form",
    [
        "%d.%m.",
        "%M:%S",
        "%H%M%d%m%Y",
        "%H:%M %m/%d/%Y",
        "%Y/%m/%Y%m%d_MM.csv",
        "%F (week %V)",
        "%Hh%Mm",
        "100%%",
        "%c",
        "%^b",
    ],
)
def test_a_sound_format_for_writing_has_no_warning(form: str) -> None:
    assert findings(f'formatDate(now, "{form}")') == ()


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ('date(body, ["%d.%m.%Y", "yyyy"])', "E450"),
        ('formatDate(now, "%H:%MZ", "Asia/Tokyo")', "W450"),
        ('date(body, "%d.%m.%Y", "Asia/Tokyo")', "W450"),
        ('formatDate(now, "%F", "Mars/Olympus")', "E227"),
        ('formatDate(now, "%B", "xx")', "E227"),
    ],
)
def test_lists_zones_and_languages_are_checked_too(text: str, code: str) -> None:
    assert [found.code for found in findings(text)] == [code]


def test_the_hundred_years_of_a_short_year_can_be_chosen() -> None:
    assert result('date(body, "%d.%m.%1930y")', "01.01.45") == date(1945, 1, 1)


@pytest.mark.parametrize(
    ("language", "written"),
    [("de", "Sonntag 1 März 2026"), ("fr-CH", "dimanche 1 mars 2026"), ("pl", "niedziela 1 marca 2026")],
)
def test_names_are_written_in_a_language(language: str, written: str) -> None:
    assert result(f'formatDate("2026-03-01", "%A %-d %B %Y", "{language}")') == written
    assert result(f'date(body, "%A %d %B %Y", "{language}")', written.upper()) == date(2026, 3, 1)


@pytest.mark.parametrize("language", LANGUAGES)
def test_every_name_of_a_language_is_read_as_it_is_written(language: str) -> None:
    for form in map(parse_format, ("%A %d %B %Y", "%a %d %b %Y", "%B %Y")):
        for day in (date(2026, month, 1) for month in range(1, 13)):
            text = write_date(day, form, UTC, LANGUAGES[language])
            assert read_date(text, form, UTC, LANGUAGES[language]).moment.date() == day


@pytest.mark.slow
@given(
    st.datetimes(min_value=datetime(1969, 1, 8), max_value=datetime(2049, 12, 24), timezones=st.just(UTC)),
    st.sampled_from(
        ["%c", "%x %X", "%y%j%H%M%S%f", "%Y %U %w", "%Y %W %a", "%G%V%u", "%d%b%Y %I%p", "%B %Y", "%H:%M%z"]
    ),
)
def test_a_format_of_python_has_the_results_of_python(moment: datetime, form: str) -> None:
    text = write_date(moment, parse_format(form), UTC)
    assert text == moment.strftime(form)
    assert read_date(text, parse_format(form), UTC).moment == datetime.strptime(text, form)


@pytest.mark.parametrize(
    "pattern",
    [
        "yyyy-MM-ddTHH:mm:sszzz", "DD.MM.RR", "yyyy-ww", "HH:mmX", "HH:mm:ssK", "HH24:MI:SS.FF3", "HH12:MI", "HH:MI",
        "DD MONTH YYYY", "DD-MON-YYYY", "yyyyddd", "YYYY-D", "yyyyy-MM", "HH 'o''clock", "[h]:mm", "dd.MM.yyyy um HH",
    ],
)  # fmt: skip
def test_a_pattern_with_an_unknown_or_unclear_run_of_letters_gets_no_format_to_copy(pattern: str) -> None:
    [finding] = findings(f'formatDate(body, "{pattern}")')
    assert finding.code == "E450" and "write" not in finding.hint


@pytest.mark.parametrize("form", ["%Y-Q%q", "%H:%M:%S.%K", "%h:%i %q"])
def test_an_unknown_directive_gets_no_format_without_it(form: str) -> None:
    [finding] = findings(f'formatDate(body, "{form}")')
    assert finding.code == "E450" and not finding.hint.startswith("write")
