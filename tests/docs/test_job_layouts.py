"""Each job of the manual gives the same result on one box, with two workers, and on two nodes with homes."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from support.jobs.actions import Send, wait_for_all_outcomes
from support.jobs.catalog import JOBS
from support.jobs.results import Results, read_results
from support.jobs.site import GREEN, RED, Job, Layout, Site, open_site
from support.servers.rabbit import Rabbit

SAMPLE = {"keep-a-table-equal"}
"""The job that CI runs. It has a corrected file."""


def marks_of(name: str) -> list[pytest.MarkDecorator]:
    servers = JOBS[name].marks
    return servers if name in SAMPLE else [*servers, pytest.mark.soak]


async def run_three_days(site: Site, job: Job) -> AsyncIterator[Results]:
    """Yields the results of each day. The days are separated by restarts; the clock is not moved. The nights restart the
    nodes in opposite orders, so that a source without a home is on another node each day."""
    after_good, after_repair = job.delivered
    first_turn = site.turn
    await site.perform(job.good)
    await site.expect_deliveries(job.counted, after_good)
    await site.expect_verdict(GREEN, "after good data")
    await site.restart(site.nodes[::-1])
    yield read_results(site)

    await site.perform(job.bad)
    await site.expect_verdict(GREEN if job.refuses_sender else RED, "after bad data")
    await site.restart(site.nodes)
    yield read_results(site)

    await site.perform(job.repair)
    await site.expect_deliveries(job.counted, after_repair)
    await site.expect_verdict(GREEN, "after the repair")
    yield read_results(site)

    site.turn = first_turn + 1  # the messages of the first day come again, each to the other node
    await site.perform([action for action in job.good if isinstance(action, Send)])
    await wait_for_all_outcomes(site)
    assert await site.bus.balanced()
    for node in site.nodes:
        await node.stop()
    yield read_results(site)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", [pytest.param(name, marks=marks_of(name)) for name in JOBS])
async def test_workers_and_nodes_give_the_result_of_one_box(
    name: str, broker: Rabbit, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    job = JOBS[name]
    servers = {server: request.getfixturevalue(server) for server in job.servers}
    request.addfinalizer(broker.delete_queues)
    async with open_site(name, job, tmp_path / "box", servers) as site:
        expected = [results async for results in run_three_days(site, job)]
    assert expected[0] != expected[2], "no target of this job is read"

    for folder, layout in {
        "workers": Layout(workers=2),
        "nodes": Layout(broker=f"amqp://127.0.0.1:{broker.port}"),
    }.items():
        async with open_site(name, job, tmp_path / folder, servers, layout) as site:
            found = [results async for results in run_three_days(site, job)]
        for results, of_one_box in zip(found, expected, strict=True):
            assert results == of_one_box, folder
