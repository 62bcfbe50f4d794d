"""The variants of the samples that the text of the editor refuses, each with its line and its remedies."""

import base64
from pathlib import PurePath

from msgspec.structs import replace

from esb.errors import MessageError
from esb.features.workbench.excerpt import choose_route
from esb.features.workbench.requests import Fault, Variant, Varied
from esb.features.workbench.trial.choices import Choices
from esb.features.workbench.trial.faults import describe_error, describe_field_errors
from esb.features.workbench.trial.job import Job
from esb.features.workbench.trial.loading import LoadedWork, load_work
from esb.features.workbench.trial.run import RouteTrial, open_trial
from esb.features.workbench.trial.sample_tests import list_samples
from esb.plugin.registry import Registry
from esb.testing.config_tests.refused_variants import Given, find_refused_variants


async def vary_samples(job: Job, registry: Registry) -> Varied:
    """Returns the variants of the samples that their schema allows and the route refuses.

    Raises ConfigError for a route that cannot run.
    """
    loaded = load_work(job, registry)
    samples = job.work.samples
    if loaded.config is None or any(item["severity"] == "error" for item in loaded.faults):
        return {"summary": "The text has errors. Correct them first.", "variants": []}
    given = [Given(sample.content, sample.headers, sample.name) for sample in samples]
    tests = [Given(base64.b64decode(test["data"]), test["headers"], test["name"]) for test in list_samples(job)]
    async with open_trial(loaded.config, choose_route(job.work.route, job.work.text), registry) as trial:
        trial.services.is_tolerant = False
        found = find_refused_variants(trial.replanner, trial.route, given, tests, trial.services.clock.now())
        trial.services.is_tolerant = True
        variants: list[Variant] = []
        choices = Choices(trial.services.config, trial.route, trial.services.environment)
        for item in found.refused:
            sample = samples[item.sample]
            trial.plan(replace(sample, data=item.body))
            variants.append(
                {
                    "change": item.name,
                    "name": item.name.rpartition(".")[2] + PurePath(sample.name).suffix,
                    "data": base64.b64encode(item.body).decode(),
                    "headers": sample.headers,
                    "faults": _take_faults(loaded, trial, item.error, choices),
                }
            )
    return {"summary": found.summary, "variants": variants, "lacks_shape": found.lacks_shape}


def _take_faults(loaded: LoadedWork, trial: RouteTrial, error: MessageError, choices: Choices) -> list[Fault]:
    """Returns and clears the field errors of the last plan, or else describes the step's error.

    All failed fields are returned, so that one click can correct them.
    """
    config = trial.services.config
    place = ("route", trial.route)
    errors = trial.services.errors
    faults = list(describe_field_errors(loaded, config, errors, None, place, choices))
    errors.clear()
    return faults or [describe_error(loaded, config, error, place)]
