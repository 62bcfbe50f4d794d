"""Runs the tests of a route with the text of the editor, as `esb test` would after saving."""

from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.specs.checks import TestSpec
from esb.errors import EsbError
from esb.features.workbench.excerpt import choose_route
from esb.features.workbench.requests import TestRun
from esb.features.workbench.trial.job import Job, WorkbenchSample
from esb.features.workbench.trial.loading import load_with_tests, load_work
from esb.features.workbench.trial.run import open_trial
from esb.features.workbench.trial.sample_tests import list_tests
from esb.features.workbench.trial.services import without_secrets
from esb.plugin.registry import Registry
from esb.testing.config_tests import run_tests
from esb.testing.config_tests.run_one import given_body, given_headers


async def run_route_tests(job: Job, registry: Registry) -> TestRun:
    """Runs the route's tests with the editor's text, and returns the names of the failing ones.

    Their failure messages are not returned, since they quote payloads.
    """
    routes = (job.work.route, choose_route(job.work.route, job.work.text))
    if not any(test.get("route") in routes for test, _ in list_tests(job)):
        return {"failing": []}
    try:
        config = load_with_tests(job, registry)
        tests = tuple(test for test in config.tests if test.route in routes)
        results = await run_tests(without_secrets(replace(config, tests=tests)), registry)
        failing = [test for test, result in zip(tests, results, strict=True) if not result.passed]
        lacks_secrets = bool(failing) and await _needs_secrets(job, registry, config, failing)
    except EsbError as error:
        return {"failing": [], "problem": str(error)}
    return {"failing": [test.name for test in failing], "lacks_secrets": lacks_secrets}


async def _needs_secrets(job: Job, registry: Registry, config: Config, tests: Sequence[TestSpec]) -> bool:
    """Whether the route uses a secret or a hidden value for these tests, which could explain their failure.

    The samples are planned again, because the bus of a test reads all secrets.
    """
    loaded = load_work(job, registry)
    if loaded.lacks_values or loaded.config is None:
        return True
    async with open_trial(loaded.config, tests[0].route, registry) as trial:
        for test in tests:
            with suppress(OSError):
                trial.plan(WorkbenchSample(data=given_body(config, test), headers=given_headers(test)))
        return bool(trial.services.secrets.known_values())
