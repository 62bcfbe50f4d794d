"""Randomly damaged configurations: the check never crashes, and every fault has a place in the file."""

import random
import re
from pathlib import Path

import pytest
from support.paths import ROOT
from support.small_configs import registry

from esb.cli.authoring.check import check_config
from esb.errors import ConfigError, Problem

pytestmark = pytest.mark.slow

TOKEN = re.compile(r'"[^"\n]*"|\'[^\'\n]*\'|[\w.-]+|\s+|.')
STRANGE = ['{', '}', '[', ']', '=', ',', 'true', '5', '-1', '1.5', 'nan', 'inf', '2020-01-01', '00:00:00', '""', '"x"', "'body.x'", '{}', '[]', '[[', '.', '"\\u0000"', '[{}]', '[[1]]', '{a=1}']  # fmt: skip


def configs() -> list[str]:
    """The shipped configurations, and those of the error pages."""
    found = [(ROOT / "routes.toml").read_text(), (ROOT / "esb" / "config" / "starter" / "routes.toml").read_text()]
    for page in sorted((ROOT / "docs" / "reference" / "errors").glob("*.md")):
        found += [f"esb = 2\n{block}" for block in re.findall(r"```toml\n(.*?)```", page.read_text(), re.DOTALL)]
    return found


CONFIGS = configs()
WORDS = sorted({token for config in CONFIGS for token in TOKEN.findall(config) if token.strip()})


def mutated(chance: random.Random) -> str:
    """A configuration with one to three of its words gone, replaced, added, swapped or cut."""
    tokens = TOKEN.findall(chance.choice(CONFIGS))
    for _ in range(chance.choice((1, 1, 2, 3))):
        at = chance.randrange(len(tokens))
        what = chance.randrange(6)
        if what == 0:
            tokens[at] = ""
        elif what == 1:
            tokens[at] = chance.choice(WORDS)
        elif what == 2:
            tokens[at] = chance.choice(STRANGE)
        elif what == 3:
            tokens[at] += chance.choice(STRANGE)
        elif what == 4:
            at = chance.choice([place for place, token in enumerate(tokens) if token[:1] in ("'", '"')] or [at])
            cut = chance.randrange(len(tokens[at]) + 1)
            tokens[at] = tokens[at][:cut] + tokens[at][cut + 1 :]
        else:
            other = chance.randrange(len(tokens))
            tokens[at], tokens[other] = tokens[other], tokens[at]
    return "".join(tokens)


def problems_of(file: Path) -> list[Problem]:
    """The problems that `esb check` finds."""
    try:
        return check_config(file, registry())[1]
    except ConfigError as error:
        return list(error.problems)


@pytest.mark.parametrize("seed", range(8))
def test_a_mutated_configuration_never_crashes_the_check_and_each_fault_has_a_place(seed: int, tmp_path: Path) -> None:
    chance = random.Random(seed)
    file = tmp_path / "routes.toml"
    for _ in range(100):
        text = mutated(chance)
        file.write_text(text)
        lines = text.split("\n")
        for problem in problems_of(file):
            assert problem.file == str(file)
            assert problem.line is not None and 1 <= problem.line <= len(lines) + 1, (text, problem)
            width = len(lines[min(problem.line, len(lines)) - 1])
            assert problem.column is not None and 1 <= problem.column <= width + 2, (text, problem)
            assert problem.message
            assert re.fullmatch(r"[EW]\d{3}", problem.code)
