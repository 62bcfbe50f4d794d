"""The jobs of an interface analyst need only short expressions, and the lines for users of Mirth do what they show."""

import re
import shlex
import tomllib
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from support.documents import blocks, commands
from support.paths import ROOT
from support.shapes import after, remove_step, set_step

from esb.cli import esb
from esb.expressions.environment import Environment
from esb.expressions.program import ExpressionProgram

MAX_EXPRESSION_CHARACTERS = 120
COMING_FROM_MIRTH = ROOT / "docs" / "tasks" / "coming-from-mirth.md"
JOBS = [
    page
    for page in sorted((ROOT / "docs" / "tasks" / "jobs").glob("*.md"))
    if page.name.startswith(("hl7-", "edi-", "soap-", "mirth-"))
]


@pytest.mark.slow
@pytest.mark.parametrize("page", JOBS, ids=[page.stem for page in JOBS])
def test_a_job_has_no_python_no_warning_and_no_long_expression(
    page: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Measures each expression that `esb check` compiles, also in placeholders and templates, and in `esb eval`."""
    expressions: list[str] = []
    compile_expression = Environment.compile

    def record(environment: Environment, text: str, *more: Any, **options: Any) -> ExpressionProgram:
        expressions.append(text)
        return compile_expression(environment, text, *more, **options)

    monkeypatch.setattr(Environment, "compile", record)
    for block in blocks(page):
        assert block.kind != "python" and not re.search(r"\b(python\d?|plugins) ", block.text), block.place
        if block.file:
            (tmp_path / block.file).parent.mkdir(exist_ok=True)
            (tmp_path / block.file).write_text(block.text)
        elif block.kind == "console":
            expressions += [shlex.split(line.text)[2] for line in commands(block) if line.text.startswith("esb eval ")]
    checked = CliRunner().invoke(esb, ["check", str(tmp_path / "routes.toml")])
    assert checked.exit_code == 0 and "(warning)" not in checked.output, checked.output
    assert [text for text in expressions if len(text) > MAX_EXPRESSION_CHARACTERS] == []


def test_each_everyday_line_gives_the_field_that_its_row_shows() -> None:
    (sample,) = (block for block in blocks(COMING_FROM_MIRTH) if block.kind == "text")
    section = COMING_FROM_MIRTH.read_text().partition("## Everyday lines")[2].partition("\n## ")[0]
    _, _, *rows = (line.split("|")[2:5] for line in section.splitlines() if line.startswith("| "))
    assert rows
    for text, field, shown in rows:
        options = tomllib.loads(f"step = {text.strip(' `')}")["step"]
        step = set_step(options["set"]) if "set" in options else remove_step(*options["remove"])
        name, number = field.strip().split("-")
        segments = [line.split("|") for line in after(step, sample.text).splitlines() if line.startswith(name)]
        assert [fields[int(number) - (name == "MSH")] for fields in segments] == re.findall(r"`(.+?)`", shown), text
