"""Makes tests of samples, and samples of the tests of a route."""

import base64
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import count, islice
from pathlib import Path, PurePath
from typing import Any, Final

from esb.admin.request_parsing import BadRequest
from esb.config.sections.files.config_files import TEST_FILES
from esb.config.specs.checks import TestSpec
from esb.config.toml import syntax
from esb.config.toml.writer import format_value
from esb.errors import ConfigError
from esb.features.drafts.new_files import find_taken
from esb.features.workbench.excerpt import choose_route, split_sections
from esb.features.workbench.requests import DocumentJson, SampleJson
from esb.features.workbench.trial.job import Job, WorkbenchSample
from esb.features.workbench.trial.loading import load_work
from esb.features.workbench.trial.run import RouteTrial, find_wanted, open_trial
from esb.plugin.registry import Registry
from esb.testing.config_tests import dry_run_message
from esb.testing.config_tests.generated_faults import current_outcome
from esb.testing.config_tests.refused_variants import Given, find_refusal
from esb.testing.config_tests.wanted_files import name_wanted_file

TESTS_FOLDER: Final = "tests"
MAX_OFFERED_TESTS: Final = 10
MAX_OFFERED_BYTES: Final = 500_000
_OTHER_TIME_S: Final = 400 * 86_400 + 3_661
"""A test runs at another time. This distance changes the year, the month, the day and the time of day."""
_ENDING: Final = re.compile(r"\.(?!toml$|py)[a-z0-9]{1,8}")


async def make_tests(job: Job, registry: Registry) -> dict[str, bytes]:
    """Returns the files of a new test for each sample, by path. Raises BadRequest."""
    loaded = load_work(job, registry)
    folder = Path(job.main_file).parent
    if loaded.config is None or any(item["severity"] == "error" for item in loaded.faults):
        raise BadRequest("the text has errors. Correct them first")
    files: dict[str, bytes] = {}
    async with open_trial(loaded.config, choose_route(job.work.route, job.work.text), registry) as trial:
        for sample in job.work.samples:
            refusal = await _expect_refusal(trial, sample, registry) if sample.is_variant else None
            wanted, expect = ({}, refusal) if refusal else _read_expectation(trial, sample, loaded.lacks_values)
            stem = re.sub(r"[^a-z0-9]+", "-", PurePath(sample.name).stem.lower()).strip("-")[:40] or "sample"
            for number in count(1):
                name = f"{trial.route}-{stem}" + (f"-{number}" if number > 1 else "")
                own = _write_test(name, trial.route, sample, wanted, expect)
                if not find_taken(folder, own) and files.keys().isdisjoint(own):
                    files |= own
                    break
    return files


async def _expect_refusal(trial: RouteTrial, sample: WorkbenchSample, registry: Registry) -> dict[str, Any] | None:
    """Returns the `expect` for the test of a sample that the route refuses, or None if it accepts the sample."""
    given = Given(sample.content, sample.headers, sample.name)
    now = trial.services.clock.now()
    if find_refusal(trial.replanner, trial.route, given, now) is None and not trial.services.errors:
        return None
    trial.services.errors.clear()
    spec = TestSpec(name=sample.name, place=(), route=trial.route, given=_describe_source(sample), expect={})
    return current_outcome(await dry_run_message(trial.services.config, registry, spec, sample.content))


def _describe_source(sample: WorkbenchSample) -> dict[str, Any]:
    return {"source": {"name": sample.name}, **({"header": sample.headers} if sample.headers else {})}


def _read_expectation(
    trial: RouteTrial, sample: WorkbenchSample, lacks_values: bool
) -> tuple[dict[str, tuple[str, bytes]], dict[str, Any]]:
    """Returns what the test of a sample expects: extension and content of each target's file, and `expect`.

    Without a wanted result, the present result is expected. Raises BadRequest if the sample cannot be a test.
    """
    results = trial.list_delivered(trial.plan(sample))
    if not results or trial.services.errors:
        raise BadRequest(f"{sample.name} has errors or reaches no target, so it cannot be a test")
    again = trial.list_delivered(trial.plan(sample, ago_s=_OTHER_TIME_S))
    trial.services.errors.clear()
    given = find_wanted(sample, list(results))
    files = {}
    for target, result in results.items():
        if target not in given and (lacks_values or trial.services.secrets.known_values()):
            raise BadRequest(f"the result for {target} depends on a secret. Add the wanted result first")
        if target not in again or result.body != again[target].body:
            raise BadRequest(
                f"the result for {target} differs each time, as with now or message.id. It cannot be a test"
            )
        files[target] = (f".{result.format.name or 'txt'}", given[target].content if target in given else result.body)
    counts = {target: result.count for target, result in results.items()}
    if max(counts.values()) > 1:
        raise BadRequest(f"{sample.name} gives several deliveries to one target. A test needs a sample that gives one")
    return files, {"delivered": counts}


def _write_test(
    name: str, route: str, sample: WorkbenchSample, wanted: Mapping[str, tuple[str, bytes]], expect: Mapping[str, Any]
) -> dict[str, bytes]:
    ending = PurePath(sample.name).suffix.lower()
    source = name + (ending if _ENDING.fullmatch(ending) else ".txt")
    names = {target: f"{name}.{target}{ending}" for target, (ending, _) in wanted.items()}
    bodies = {target: name_wanted_file(file) for target, file in names.items()}
    expect = {**expect, "bodies": bodies} if bodies else expect
    values = {"name": name, "route": route, "given": {"file": source, **_describe_source(sample)}, "expect": expect}
    text = "[[test]]\n" + "".join(f"{key} = {format_value(value)}\n" for key, value in values.items())
    files = {source: sample.content, **{names[target]: content for target, (_, content) in wanted.items()}}
    return {f"{TESTS_FOLDER}/{file}": content for file, content in {**files, f"{name}.toml": text.encode()}.items()}


async def read_test_samples(job: Job, registry: Registry) -> list[SampleJson]:
    """The samples of the first tests of the route."""
    distinct = {sample["data"]: sample for sample in islice(list_samples(job), MAX_OFFERED_TESTS)}
    return list(distinct.values())


def list_samples(job: Job) -> Iterator[SampleJson]:
    """Returns the input messages of all tests of the route, as samples. Tests that expect a refusal come last."""
    tests = sorted(list_tests(job), key=lambda found: _expects_refusal(found[0]))
    return filter(None, (_read_sample(test, folder) for test, folder in tests if test.get("route") == job.work.route))


def _expects_refusal(test: Mapping[str, Any]) -> bool:
    """Whether a test expects its message to be refused or held.

    A test with scripted `answers` does not count, because it may fail for those and not for its message.
    """
    expect = _table(test.get("expect"))
    ends = (expect.get("state"), *_table(expect.get("ends")).values())
    is_refused = str(expect.get("reply")).startswith("4") or any(end in ("quarantined", "parked") for end in ends)
    return is_refused and "answers" not in test


def list_tests(job: Job) -> Iterator[tuple[Mapping[str, Any], Path]]:
    """Yields each test of the project with its folder. Unreadable files are skipped, and `esb check` reports them."""
    folder = Path(job.main_file).parent
    texts = {
        folder / name: "".join(item.text for item in split_sections(text) if item.kind == "test")
        for name, text in job.texts.items()
    }
    for path in (*texts, *sorted(folder.glob(TEST_FILES))):
        with suppress(OSError, ConfigError):
            text = texts[path] if path in texts else syntax.decode(path.read_bytes(), path.name)
            tests = syntax.parse(text, path.name).get("test")
            yield from ((test, path.parent) for test in tests if type(test) is dict) if type(tests) is list else ()


def _read_sample(test: Mapping[str, Any], folder: Path) -> SampleJson | None:
    given = _table(test.get("given"))
    if (sample := _read_document(given, folder, str(test.get("name", "")))) is None:
        return None
    bodies = _table(_table(test.get("expect")).get("bodies")).items()
    wanted = {target: _read_document({"file": _table(body).get("file")}, folder, "") for target, body in bodies}
    headers = {name: str(value) for name, value in _table(given.get("header")).items()}
    sample["name"] = str(_table(given.get("source")).get("name", sample["name"]))
    results = {target: item for target, item in wanted.items() if item}
    return {**sample, "headers": headers, "wanted": results, "expects_refusal": _expects_refusal(test)}


def _read_document(given: Mapping[str, Any], folder: Path, name: str) -> DocumentJson | None:
    text = given.get("text")
    if isinstance(text, str):
        return {"name": name, "data": base64.b64encode(text.encode()).decode()}
    with suppress(OSError, ValueError):
        file = given.get("file")
        if isinstance(file, str) and (folder / file).stat().st_size <= MAX_OFFERED_BYTES:
            return {"name": PurePath(file).name, "data": base64.b64encode((folder / file).read_bytes()).decode()}
    return None


def _table(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, Mapping) else {}
