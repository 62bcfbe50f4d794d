"""The generated routes and documents, and the shipped steps and formats, give the same results with the pool and without."""

import json
import re
from collections.abc import Sequence
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace
from support import document_trials, step_trials, value_trials
from support.document_trials import GENERATORS, Draw, join_routes, write_project
from support.example_steps import example_step
from support.pool_comparison import compare_routes, compare_scenario, incoming, spell_read_step
from support.release_trials import TRIALS_OF_A_BUS, Series, Trial, write_trials
from support.small_configs import registry
from support.value_trials import route

from esb.config.loader import load_with_problems
from esb.config.locations import write_files

pytestmark = pytest.mark.slow

SAMPLE_SHARE = 0.05
SAMPLE_TRIALS = 5
WHOLE = [pytest.mark.soak, pytest.mark.timeout(1200)]
ASKED_TARGET = re.compile('"echo"|"none"')
FORMATS_OF_THE_BUS = {"avro", "json_schema", "protobuf", "xlsx"}


def list_error_lines(file: Path) -> list[int]:
    _, problems = load_with_problems(file, registry(), {})
    return [problem.line for problem in problems if problem.severity == "error"]


# -- documents


async def compare_documents(generate, draw: Draw, root: Path, processes: int) -> None:
    adopted = 0
    for number, project in enumerate(generate(draw)):
        file = root / str(number) / "routes.toml"
        file.parent.mkdir()
        write_project(project, file.parent)
        if not list_error_lines(file):
            adopted += sum((await compare_routes(file, project.bodies, processes)).values())
    assert adopted


def as_whole_case(generator):
    """A generator of public files comes with marks of its own."""
    marked = pytest.param(generator) if callable(generator) else generator
    return pytest.param(*marked.values, 1.0, marks=[*marked.marks, *WHOLE])


VALID_GENERATORS = [item for item in GENERATORS if item is not document_trials.wrong_formats]
ALL_DOCUMENTS = [as_whole_case(item) for item in VALID_GENERATORS]


@pytest.mark.parametrize(("generate", "share"), [(document_trials.from_xml, SAMPLE_SHARE), *ALL_DOCUMENTS])
async def test_documents_have_the_same_results(generate, share: float, tmp_path) -> None:
    await compare_documents(generate, Draw(Random(2), share), tmp_path, processes=2)


# -- routes


async def compare_trials(series: Series, trials: Sequence[Trial], folder: Path, processes: int) -> int:
    """Leaves out the trials that do not load. Returns how many plans came from the pool."""
    file = folder / "routes.toml"
    write_files(folder, series.files)
    named = {f"t{number}": trial for number, trial in enumerate(trials)}
    while named:
        owners = write_trials(file, series, named, url="")
        wrong = {name for line in list_error_lines(file) for name in owners(line)}
        if not wrong:
            bodies = {name: list(trial.bodies.values()) for name, trial in named.items()}
            return sum((await compare_routes(file, bodies, processes)).values())
        named = {name: trial for name, trial in named.items() if name not in wrong}
    return 0


SAMPLE_ROUTES = [("semicolons; ", True), ("xml; tables", True)]
ALL_ROUTES = [pytest.param(f"{title};", False, marks=WHOLE) for title, *_ in value_trials.list_reads()]


@pytest.mark.parametrize(("title", "is_sample"), [*SAMPLE_ROUTES, *ALL_ROUTES])
@pytest.mark.soak(ci_step=1)
async def test_routes_have_the_same_results(title: str, is_sample: bool, tmp_path) -> None:
    chosen = (series for series in value_trials.list_series() if series.trials[0].title.startswith(title))
    if is_sample:
        first = next(chosen)
        assert await compare_trials(first, Random(0).sample(first.trials, SAMPLE_TRIALS), tmp_path, processes=1)
        return
    adopted = 0
    for series in chosen:
        for start in range(0, len(series.trials), TRIALS_OF_A_BUS):
            trials = series.trials[start : start + TRIALS_OF_A_BUS]
            adopted += await compare_trials(series, trials, tmp_path, processes=2)
    assert bool(adopted) == (title != "xlsx;")


# -- a broker's batch

BATCH = 256
BATCH_CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
order_by = "{body.customer}"
[target.archive]
memory = "archive"
[target.files]
file = "out"
name = "{body.id}.json"
[route.orders]
from = { memory = "orders" }
once = "{body.id}"
keys = { customer = "{body.customer}" }
expires = "1h"
do = [
  { read = "json" },
  { keep = "body.total != 3", reason = "a test" },
  { set = { "header.rate" = "string(body.total)" }, if = "body.total > 5" },
  { set = { "body.double" = "body.total * 2" } },
  { write = "json" },
]
cases = [
  { name = "big", when = "body.total > 4", to = ["erp", "archive"] },
  { name = "rest", otherwise = true, to = ["files"] },
]
"""


def batch_record(number: int):
    """Some records are repeats, lack a field, or are no JSON."""
    order = {"id": number % 500, "customer": f"c{number % 7}", "total": number % 9}
    body = {17: b"{", 40: b'{"id": "x"}'}.get(number % 100, json.dumps(order).encode())
    record = incoming(body, f"record {number}", can_reject=False)
    return replace(record, headers={"X-Tenant": f"t{number % 3}"}, about={"offset": number})


async def test_whole_batches_of_small_messages_have_the_same_results(tmp_path) -> None:
    async def send_batches(harness) -> list[object]:
        accept = harness.bus.inbound.acceptor_for_worker("orders", "orders")
        answers = []
        for start in (0, BATCH):
            answers += await accept.many([batch_record(number) for number in range(start, start + BATCH)])
            await harness.settled()
        assert harness.bus.planners.processes.answers <= 8
        return answers

    write_files(tmp_path, {"routes.toml": BATCH_CONFIG})
    assert await compare_scenario(tmp_path / "routes.toml", send_batches) > 1.5 * BATCH


# -- the lists of steps and formats


async def list_pooled(routes: Sequence[tuple[str, str, Sequence[bytes]]], sections: str, folder: Path) -> set[str]:
    """Compares routes, each given as a label, steps and bodies. Returns the labels for which the pool has planned."""
    project = join_routes([(route(steps), bodies) for _, steps, bodies in routes], sections)
    write_files(folder, {"routes.toml": f"esb = 2\n{project.sections}"})
    adopted = await compare_routes(folder / "routes.toml", project.bodies)
    return {label for (label, *_), count in zip(routes, adopted.values(), strict=True) if count}


async def test_each_option_of_each_step_of_the_pool_has_the_same_results(tmp_path) -> None:
    """A step that asks a target is staged, and `reply` needs a source that waits."""
    with_traits = [item for item in registry().components.values() if item.kind == "step" and item.traits]
    pure = {item.name for item in with_traits if "pure" in example_step(item).traits}
    routes = []
    for option, trial in step_trials.TRIALS.items():
        step = option.partition(".")[0]
        bodies = [body.encode() for body in trial.sent if isinstance(body, str)]
        if step in pure and not ASKED_TARGET.search(trial.step):
            routes += [(step, trial.do(which), [*bodies, *bodies, b"{}"]) for which in (0, 1)]
    used = "".join(steps for _, steps, _ in routes)
    sections = "".join(f"{text}\n" for name, text in step_trials.SECTIONS.items() if name in used)
    write_files(tmp_path, step_trials.FILES)
    assert await list_pooled(routes, sections, tmp_path) == pure - {"reply"}


async def test_each_format_has_the_same_results(tmp_path) -> None:
    routes = []
    for codec in (item for item in registry().components.values() if item.kind == "codec"):
        write_files(tmp_path, codec.sample.files)
        body = codec.sample.body
        bodies = [body, body, body[: len(body) // 2], b""]
        read = spell_read_step(codec)
        as_json = f'{read}, {{ write = "json", indent = 2 }}'
        routes.append((codec.name, as_json, bodies))
        routes.append((codec.name, f'{read}, {{ set = {{ body = "body" }} }}', bodies))
    assert await list_pooled(routes, "", tmp_path) == {name for name, *_ in routes} - FORMATS_OF_THE_BUS
