"""A column without an offset gets no other day while neither the bus nor the database names a time zone."""

import json

import pytest
from support.file_bus import file_bus
from support.servers.databases import postgresql_server
from support.sql_targets import PASSWORD
from support.waiting import until

from esb import Incoming

CONFIG = """esb = 2
defaults.owner = "tests@example.org"
secrets.db = "env:DB_PASSWORD"
route.r = {{ from = {{ memory = "in" }}, to = ["out"] }}
[target.out]
sql = "{url}"
password = "secret:db"
table = "t"
{keys}
"""


@pytest.fixture(scope="module")
def postgresql():
    with postgresql_server() as server:
        yield server


@pytest.mark.postgres
@pytest.mark.parametrize(
    "keys", ['replace = ["n"]', 'replace = ["n"]\nupsert = "n"', 'upsert = "n"\norder_by = "none"']
)
async def test_only_the_delivery_whose_day_would_change_is_parked(postgresql, tmp_path, monkeypatch, keys):
    monkeypatch.setenv("DB_PASSWORD", PASSWORD)
    postgresql.run("DROP TABLE IF EXISTS t; CREATE TABLE t (n int PRIMARY KEY, at timestamp, day date)")
    midnight = "2027-01-06T00:00:00+01:00"
    async with file_bus(tmp_path, CONFIG.format(url=postgresql.url, keys=keys)) as bus:
        for number, time in enumerate(["2027-01-06T12:00:00+01:00", midnight]):
            await bus.inbound.inject(
                "r", Incoming(body=json.dumps([{"n": number, "at": time, "day": midnight}]).encode())
            )

        async def have_ended():
            states = await bus.store.query(lambda db: [row[0] for row in db.execute("SELECT state FROM delivery")])
            return states if "due" not in states else None

        assert await until(have_ended) == ["delivered", "parked"]
    assert postgresql.run("SELECT concat(at, ' ', day) FROM t") == ["2027-01-06 11:00:00 2027-01-06"]
