"""The last release and today's code convert the same documents. The output must be equal, byte for byte. Errors and
notices must have the same codes and places."""

import ast
import json
import re
import tempfile
import tomllib
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest
from support import document_trials as trials
from support.document_trials import GENERATORS, Draw, Project, write_project
from support.old_programs import Release, running_releases
from support.releases import LAST_RELEASE
from support.text_differences import count_equal_start

pytestmark = pytest.mark.slow

SAMPLE_SHARE = 0.05
NAMED_CHARSET = re.compile(r"; charset=(?:windows-1252|iso-8859-15?|utf-16|us-ascii)(?=', \{)")
"""The last release leaves the charset out of most media types."""
SHAPED_READ = {"read": "xml", "shape": "order@1"}
REPEATING = ("OrderLine", "ItemProperty")
"""The elements that may repeat in that schema."""
SENT_JSON = re.compile(r"""b'\{.*\}'(?=, ')""")

Generator = Callable[[Draw], Iterator[Project]]


@pytest.fixture(scope="module")
def releases(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sequence[Release]]:
    with running_releases(tmp_path_factory.mktemp("releases")) as start:
        yield start(LAST_RELEASE), start(None)


def run_project(release: Release, project: Project, folder: Path) -> dict[str, str]:
    """The errors of the configuration, or else the result of each message."""
    return release.call("trace_bus", str(folder / "routes.toml"), project.bodies)


def describe_difference(place: str, was: str, now: str) -> str:
    start = max(0, count_equal_start(was, now) - 100)
    return f"{place}\n  was {was[start : start + 500]}\n  now {now[start : start + 500]}"


def has_lost_namespace(body: bytes, was: str) -> bool:
    """Whether the last release has copied an attribute of the body without its prefix."""
    attributes = re.findall(rb' (?:xml|xsi):(\w+="\w+")', body)
    return any(f" {attribute.decode()}" in was for attribute in attributes)


def has_lost_fraction(body: bytes, was: str) -> bool:
    """Whether the last release has sent only the whole part of a number with a fraction."""
    found = re.fullmatch(rb'\{"a":(-?\d[\d.E-]*)\}', body)
    if found is None:
        return False
    number = Decimal(found[1].decode())
    return number != int(number) and f'{{"x":{int(number)}}}' in was


def is_intended_hold(body: bytes, was: str, now: str) -> bool:
    """Whether today's code holds a message that the last release has sent with a notice or a loss, or has dropped
    because its filter named an absent field."""
    if not re.search(r"quarantined \['W481'", now):
        return False
    has_loss = has_lost_namespace(body, was) or has_lost_fraction(body, was)
    return " W481 " in was or has_loss or (was.startswith("dropped") and "'body." in now)


def has_refused_space(body: bytes, was: str) -> bool:
    """Whether the last release has refused a CSV row for a space before a quoted cell, which is now skipped."""
    return "M210" in was and re.search(rb'(^|[;\r\n]) "a"', body) is not None


def names_held_field(was: str, now: str) -> bool:
    """Whether both hold the message of a call, and only today's code names its argument."""
    return was.startswith("quarantined [") and was == re.sub(r"(?:, )?'body\.a'\]$", "]", now)


def has_null_for_empty(body: bytes, was: str, now: str) -> bool:
    """Whether the last release has held an order with an empty tax category, whose rate is now null."""
    is_sent = now.startswith("done [] | delivered []") and '"vat":null' in now
    return was == "quarantined []" and is_sent and b"<cac:ClassifiedTaxCategory/>" in body


def without_short_lists(fields: list[tuple[str, Any]]) -> Any:
    """An object of JSON as it is without a schema: a repeating element is a list only if it occurs several times."""
    kept = [(name, value) for name, value in fields if name not in REPEATING or value != []]
    is_list_of_one = {name: name in REPEATING and type(value) is list and len(value) == 1 for name, value in kept}
    return {name: value[0] if is_list_of_one[name] else value for name, value in kept} or ""


def has_lists_of_schema(route: dict[str, Any], was: str, now: str) -> bool:
    """Whether a read with a schema differs only in the lists of the elements that may repeat."""

    def shorten(sent: re.Match[str]) -> str:
        return repr(json.loads(ast.literal_eval(sent[0]), object_pairs_hook=without_short_lists, parse_float=Decimal))

    return SHAPED_READ in route.get("do", ()) and SENT_JSON.sub(shorten, was) == SENT_JSON.sub(shorten, now)


def assert_same_results(releases: Sequence[Release], generate: Generator, draw: Draw, root: Path) -> None:
    """A failure names the folder of the configuration, which then has each message that differs as a file."""
    differences = []
    old_results = []
    for project in generate(draw):
        folder = Path(tempfile.mkdtemp(dir=root))
        write_project(project, folder)
        with ThreadPoolExecutor(2) as pool:
            before, after = pool.map(partial(run_project, project=project, folder=folder), releases)
        old_results += before.values()
        bodies = {f"{name}-{at}": body for name, sent in project.bodies.items() for at, body in enumerate(sent)}
        routes = tomllib.loads((folder / "routes.toml").read_text())["route"]
        for label, was in before.items():
            now = after.get(label, "")
            body = bodies.get(label, b"")
            if has_refused_space(body, was) or names_held_field(was, now) or has_null_for_empty(body, was, now):
                continue
            if has_lists_of_schema(routes.get(label.rpartition("-")[0], {}), was, now):
                continue
            if was not in (now, NAMED_CHARSET.sub("", now)) and not is_intended_hold(body, was, now):
                (folder / label).write_bytes(body)
                differences.append(describe_difference(str(folder / label), was, now))
    assert not differences, "\n".join([f"{len(differences)} of {len(old_results)} results differ:", *differences[:20]])
    if generate not in (trials.wrong_formats, trials.public_maps):  # `esb check` refuses one public map
        assert [result for result in old_results if result.startswith("not loaded")] == []
    if generate is not trials.wrong_formats:
        assert any(result.startswith("done") for result in old_results)


@pytest.mark.parametrize("share", [SAMPLE_SHARE, pytest.param(1.0, marks=pytest.mark.soak)])
@pytest.mark.parametrize("generate", GENERATORS)
@pytest.mark.soak(ci_step=2)
def test_documents_have_the_results_of_the_last_release(
    releases: Sequence[Release], generate: Generator, share: float, tmp_path: Path
) -> None:
    assert_same_results(releases, generate, Draw(Random(2), share), tmp_path)
