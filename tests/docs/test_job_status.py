"""For each job of the manual, `esb status --fail-if-any` fails only while a person is needed."""

from pathlib import Path

import pytest
from support.jobs.catalog import JOBS
from support.jobs.samples import PAGE_NAMES
from support.jobs.site import GREEN, RED, Job, Layout, Site, open_site

CASES = [pytest.param(name, marks=job.marks) for name, job in JOBS.items()]


def test_each_page_of_a_job_has_good_data_bad_data_and_a_repair() -> None:
    assert sorted(JOBS) == PAGE_NAMES, "each page needs an entry in tests/support/jobs/catalog.py"


async def run_with_a_repair(site: Site, job: Job) -> None:
    after_good, after_repair = job.delivered
    await site.perform(job.good)
    await site.expect_deliveries(job.counted, after_good)
    assert await site.verdict() == GREEN, "after good data"

    await site.perform(job.bad)
    if job.refuses_sender:
        assert await site.verdict() == GREEN, "after a refusal"
    else:
        await site.expect_verdict(RED, "after bad data")

    await site.perform(job.repair)
    await site.expect_deliveries(job.counted, after_repair)
    await site.expect_verdict(GREEN, "after the repair")
    assert await site.bus.balanced()


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
@pytest.mark.soak(ci_step=8)
async def test_a_job_is_green_after_a_repair(name: str, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    job = JOBS[name]
    servers = {server: request.getfixturevalue(server) for server in job.servers}
    async with open_site(name, job, tmp_path / "site", servers, Layout()) as site:
        await run_with_a_repair(site, job)
