"""For each job of the manual, `esb status --fail-if-any` fails only while a person is needed."""

from __future__ import annotations

from pathlib import Path

import pytest
from support.jobs.catalog import JOBS
from support.jobs.samples import PAGE_NAMES
from support.jobs.site import Job, Site, open_site
from support.waiting import until

GREEN, RED = 0, 1
CASES = [pytest.param(name, marks=[getattr(pytest.mark, mark) for mark in job.servers]) for name, job in JOBS.items()]


async def verdict(site: Site) -> int:
    return (await site.try_command("status", "--fail-if-any")).exit_code


async def expect_verdict(site: Site, expected: int, when: str) -> None:
    async def has_verdict() -> bool:
        return await verdict(site) == expected

    await until(has_verdict, f"exit code {expected} {when}", pause=0.1)


async def expect_deliveries(site: Site, job: Job, count: int) -> None:
    """A bus that has done nothing is green too."""

    async def has_delivered() -> bool:
        return await site.count_delivered(job.counted) >= count

    await until(has_delivered, f"{count} deliveries", pause=0.05)
    assert await site.count_delivered(job.counted) == count


def test_each_page_of_a_job_has_good_data_bad_data_and_a_repair() -> None:
    assert sorted(JOBS) == PAGE_NAMES, "each page needs an entry in tests/support/jobs/catalog.py"


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
async def test_a_job_is_green_after_good_data_and_again_after_a_repair(
    name: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    job = JOBS[name]
    after_good, after_repair = job.delivered
    servers = {server: request.getfixturevalue(server) for server in job.servers}
    async with open_site(name, job, tmp_path, servers) as site:
        await site.perform(job.good)
        await expect_deliveries(site, job, after_good)
        assert await verdict(site) == GREEN, "after good data"

        await site.perform(job.bad)
        if job.refuses_sender:
            assert await verdict(site) == GREEN, "after a refusal"
        else:
            await expect_verdict(site, RED, "after bad data")

        await site.perform(job.repair)
        await expect_deliveries(site, job, after_repair)
        await expect_verdict(site, GREEN, "after the repair")
        assert await site.bus.balanced()
