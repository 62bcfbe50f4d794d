"""A time without an offset is in the zone of the bus. Where a component has another zone, `esb check` asks."""

import pytest
from support.small_configs import lint_messages, registry

BERLIN = 'time_zone = "Europe/Berlin"'
OUT = 'file = "out"\nname = "{message.id}"'
IN = 'http = "POST /in"'
TIMER = 'timer = "t", cron = "30 0 * * *", zone = "Asia/Tokyo", body = "{}"'
TIME = 'start = "2026-07-03T00:30:00'
START = (f'{TIME}"', f'{TIME}+02:00"')
PLACES = [
    ("source", "topic", 'topic = "a", name = "n", {}', *START),
    ("source", "kafka", 'kafka = "k:9092", topic = "a", group = "g", {}', *START),
    ("source", "amqp", 'amqp = "amqp://h/", queue = "q", {}', *START),
    ("source", "sql", 'sql = "postgresql://a@b/c", table = "t", growing = "id"{}', "", f", {BERLIN}"),
    ("target", "sql", 'sql = "postgresql://a@b/c"\ntable = "t"\n{}', "", 'time_zone = "UTC"'),
    ("target", "sql", 'sql = "odbc:DSN=a"\nstatement = "SELECT a FROM t WHERE b = :b"\n{}', "", BERLIN),
    ("target", "sql", 'sql = "mariadb://a@b/c"\nprocedure = "p"\n{}', 'time_zone = "server"', BERLIN),
    ("target", "sql", 'sql = "mariadb://a@b/c"\ntable = "t"\n{}', 'time_zone = "UTC"', 'time_zone = "Etc/UTC"'),
]
"""Each component with its options, a value that leaves the zone open, and one that names it."""


def questions(bus: str, source: str = IN, target: str = OUT) -> list[str]:
    route = f'[route.r]\nfrom = {{ {source} }}\nto = ["out"]'
    lines = lint_messages(f'esb = 2\n[bus]\n{bus}\n[defaults]\nowner = "o"\n[target.out]\n{target}\n{route}\n')
    assert all(line.startswith("warning") or "topic" in source for line in lines), lines
    return [line for line in lines if "W452" in line]


def test_each_component_that_asks_is_listed() -> None:
    components = registry().components.values()
    asking = {(one.kind, one.name) for one in components if one.zone_warnings is not None}
    assert asking == {("source", "timer"), *(place[:2] for place in PLACES)}


@pytest.mark.parametrize(("kind", "name", "options", "left_open", "named"), PLACES)
def test_check_asks_outside_utc_until_the_zone_is_named(
    kind: str, name: str, options: str, left_open: str, named: str
) -> None:
    assert len(questions(BERLIN, **{kind: options.format(left_open)})) == 1
    assert not questions(BERLIN, **{kind: options.format(named)})
    assert not questions("", **{kind: options.format(left_open)})


def test_check_asks_for_the_zone_of_the_bus_beside_that_of_a_database() -> None:
    target = f'sql = "sqlite:a.db"\ntable = "t"\n{BERLIN}'
    assert "to [bus]" in questions("", target=target)[0]
    assert not questions('time_zone = "UTC"', target=target)


@pytest.mark.parametrize(
    ("bus", "timer", "name", "count"),
    [
        ("", TIMER, "{today}", 1),
        (BERLIN, TIMER, "{formatDate(now, '%F')}", 1),
        (BERLIN, TIMER, "{plainDate(source.scheduled)}", 1),
        (BERLIN, TIMER, "{plainDate(now, 'Asia/Tokyo')}", 0),
        (BERLIN, TIMER, "{message.id}", 0),
        (BERLIN, TIMER.replace("30 0", "30 12"), "{today}", 0),
        ('time_zone = "Asia/Tokyo"', TIMER, "{today}", 0),
    ],
)
def test_check_asks_for_the_day_of_a_timer_in_another_zone(bus: str, timer: str, name: str, count: int) -> None:
    assert len(questions(bus, timer, f'file = "out"\nname = "{name}.txt"')) == count


def test_an_export_is_asked_for_its_zone_only_outside_utc() -> None:
    source = 'sql = "postgresql://a@b/c", query = "SELECT a FROM t", export = { cron = "0 2 * * *" }'
    target = 'file = "out"\nname = "{today}-{message.id}"'
    assert [len(questions(bus, source, target)) for bus in ("", 'time_zone = "UTC"', BERLIN)] == [0, 0, 1]
