"""For each job of the manual, `esb status --fail-if-any` fails only while a person is needed, and `strict`
changes nothing at the targets."""

from __future__ import annotations

from pathlib import Path

import pytest
from support.jobs.catalog import JOBS
from support.jobs.results import Results, read_results
from support.jobs.samples import PAGE_NAMES
from support.jobs.site import GREEN, RED, Job, Layout, Site, open_site

SAMPLE = {"edi-totals", "hl7-times", "keep-a-table-equal", "xml-order-to-json"}
"""A run of this file tries these jobs also with `strict`, and `make soak` the others."""
PLAIN_CASES = [pytest.param(name, marks=job.marks) for name, job in JOBS.items() if name not in SAMPLE]
CASES = [
    pytest.param(name, marks=job.marks if name in SAMPLE else [*job.marks, pytest.mark.soak])
    for name, job in JOBS.items()
]


def test_each_page_of_a_job_has_good_data_bad_data_and_a_repair() -> None:
    assert sorted(JOBS) == PAGE_NAMES, "each page needs an entry in tests/support/jobs/catalog.py"


async def run_with_a_repair(site: Site, job: Job) -> Results:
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
    await site.nodes[0].stop()
    return read_results(site)


@pytest.mark.slow
@pytest.mark.parametrize("name", PLAIN_CASES)
@pytest.mark.soak(ci_step=7)
async def test_a_job_is_green_after_a_repair(name: str, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    job = JOBS[name]
    servers = {server: request.getfixturevalue(server) for server in job.servers}
    async with open_site(name, job, tmp_path / "plain", servers, Layout(strict=False)) as site:
        await run_with_a_repair(site, job)


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
@pytest.mark.soak(ci_step=2)
async def test_a_job_is_green_after_a_repair_and_gives_the_same_targets_with_strict(
    name: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    job = JOBS[name]
    servers = {server: request.getfixturevalue(server) for server in job.servers}
    async with open_site(name, job, tmp_path / "plain", servers, Layout(strict=False)) as site:
        expected = await run_with_a_repair(site, job)
    async with open_site(name, job, tmp_path / "strict", servers, Layout(strict=True)) as site:
        assert await run_with_a_repair(site, job) == expected
