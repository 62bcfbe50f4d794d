"""Each job with lists lives through the same ten nights. `tests/support/nights` has the jobs and their models.

After each list the result equals the model, and the account of the file adds up. All the while a reader sees whole
lists, rows or orders."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.nights.jobs import BAD_FOR_DATABASE, BAD_FOR_MAP, JOBS, Job, List
from support.nights.site import Site, site_of
from support.servers.databases import Server, mariadb_server, postgresql_server
from support.sql_drivers import MARKS, chosen_database
from support.waiting import until

pytestmark = pytest.mark.slow

TABLES = ("sales", "prices", "order_lines", "orders", "goods")
SAMPLE = ("KeepEqual-mariadb", "HeadAndLines-sqlite")
"""The cases of CI. There `test_lists_crash.py` kills a bus that replaces a table."""


@pytest.fixture(scope="module")
def postgresql() -> Iterator[Server]:
    with postgresql_server() as server:
        yield server


@pytest.fixture(scope="module")
def mariadb() -> Iterator[Server]:
    with mariadb_server() as server:
        yield server


@pytest.fixture
def db(request: pytest.FixtureRequest, tmp_path: Path) -> Server:
    server = chosen_database(request, tmp_path)
    server.run("DROP VIEW IF EXISTS stock;" + "".join(f"DROP TABLE IF EXISTS {table};" for table in TABLES))
    return server


async def same_list(site: Site) -> None:
    await site.send(site.list)
    await site.send(site.list)


async def changes(site: Site) -> None:
    await site.send(site.next_list())


async def _bad_row(site: Site, value: str) -> None:
    at = site.job.size * 11 // 12
    await site.send(site.next_list().with_value(at, value))
    (reason,) = await site.reasons()
    assert re.search(site.job.name_of_bad(at, value), reason)


async def bad_row_by_the_map(site: Site) -> None:
    await _bad_row(site, BAD_FOR_MAP)


async def bad_row_by_the_database(site: Site) -> None:
    await _bad_row(site, BAD_FOR_DATABASE)


async def correction(site: Site) -> None:
    await site.send(site.list)
    await site.clear_up()


async def two_files_at_once(site: Site) -> None:
    await site.send(site.next_list(), site.next_list())


async def cut_off_files(site: Site) -> None:
    """One ends within a row, and one between two rows. Then a whole list comes."""
    rows, third = site.next_list().rows, site.job.size // 3
    await site.send(List(rows[: 2 * third], broken=rows[2 * third]))
    await site.send(List(site.next_list().rows[:third]))
    await site.send(site.next_list())
    await site.clear_up()


async def kill(site: Site) -> None:
    for words in site.job.moments[: 1 if site.db.file else None]:
        async with site.stopped_at(words):
            site.bus.kill()
        await site.check_reader()
        site.bus.start()
        await site.bus.ready()
        await site.check()


async def outage(site: Site) -> None:
    """The database is down while two lists come. Then a server goes down in the middle of the work."""
    with site.faults.down():
        await site.put(site.next_list(), site.next_list())
        await until(site.has_failed, pause=0.1)
    await site.check()
    for words in () if site.db.file else site.job.moments:
        async with site.stopped_at(words):
            pass
        with site.faults.down():
            await until(site.has_failed, pause=0.1)
            await site.check_reader()
        await site.check()


NIGHTS = (
    same_list,
    changes,
    bad_row_by_the_map,
    correction,
    bad_row_by_the_database,
    correction,
    two_files_at_once,
    cut_off_files,
    kill,
    outage,
)


def case_of(job: type[Job], db: str) -> object:
    name = f"{job.__name__}-{db}"
    marks = MARKS[db] if name in SAMPLE else [*MARKS[db], pytest.mark.soak]
    return pytest.param(job, db, marks=marks, id=name)


@pytest.mark.parametrize(
    ("job", "db"),
    [case_of(job, db) for job in JOBS for db in MARKS],
    indirect=["db"],
)
async def test_after_each_of_ten_nights_the_result_equals_the_model(job: type[Job], db: Server, tmp_path: Path) -> None:
    site = site_of(tmp_path, job(), db)
    async with site.running():
        for number, night in enumerate(NIGHTS, 1):
            try:
                await night(site)
                assert night in (bad_row_by_the_map, bad_row_by_the_database) or await site.reasons() == []
            except Exception as error:
                error.add_note(f"night {number}: {night.__name__}\n{site.bus.tail(15)}")
                raise
