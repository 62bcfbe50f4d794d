"""docs/reference/functions.md has an example for every function, and each gives the result beside it."""

import json
import re
from collections.abc import Iterator

import pytest
from support.documents import blocks
from support.paths import ROOT
from support.small_configs import registry

from esb.clock import SystemClock
from esb.config.loader import load
from esb.engine.routing.component_services import BusServices
from esb.expressions.syntax.macros import LOOP_FORMS
from esb.message.message import Headers, Message

PAGE = ROOT / "docs" / "reference" / "functions.md"
OTHER_MACROS = ("has", "default", "optional", "presence", "cel.bind")


def list_examples() -> Iterator[tuple[str, str, str]]:
    """Each row's expression, its result as JSON, and the file of the last message above it."""
    sample = ""
    for line in PAGE.read_text().splitlines():
        if named := re.search(r"(?:message is|answers with) `(\S+)`:$", line):
            sample = named[1]
        elif line.startswith("| `"):
            row = re.match(r"\| `([^`]+)` \| `([^`]+)` \|", line)
            assert row, f"no example with a result: {line}"
            yield row[1], row[2], sample


EXAMPLES = list(list_examples())
FILES = {block.file: block.text for block in blocks(PAGE) if block.file}


@pytest.fixture(scope="module")
def services(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BusServices]:
    """The services of the configuration that the page shows."""
    folder = tmp_path_factory.mktemp("functions")
    (folder / "lookups").mkdir()
    for name, text in FILES.items():
        (folder / name).write_text(text)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SHOP_KEY", "key")
        yield BusServices(load(folder / "routes.toml", registry()), registry(), SystemClock())


def test_every_function_has_an_example(services: BusServices) -> None:
    names = {*services.environment.functions, *LOOP_FORMS, *OTHER_MACROS}
    calls = [call.lstrip(".") for example, _, _ in EXAMPLES for call in re.findall(r"([\w.]+)\(", example)]
    assert names - {call if call in names else call.rpartition(".")[2] for call in calls} == set()
    assert "lookup" in names


@pytest.mark.parametrize(("example", "result", "sample"), EXAMPLES)
def test_an_example_gives_its_result(services: BusServices, example: str, result: str, sample: str) -> None:
    raw, format = FILES[sample].encode(), sample.rpartition(".")[2]
    body = services.codec(format, {}).decode(raw).tree
    message = Message(uid="m-1", route="orders", accepted_at=0.0, body=body, raw=raw, headers=Headers(), format=format)
    program = services.environment.compile(f"toJson({example})")
    found = program.evaluate(services.scope(message))
    assert json.loads(found, parse_float=str) == json.loads(result, parse_float=str)
    assert program.warnings == ()
