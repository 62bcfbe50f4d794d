"""Reports the comments `# GUESS` and `# GAP` of a map that is not finished."""

from typing import Final

from esb.config.marks import OPEN_MARK, read_marks
from esb.config.model import Config
from esb.config.toml.diagnostics import Diagnostics
from esb.errors import Problem

_ADVICE: Final = frozendict(
    GUESS="correct the rule if it is wrong, then remove the comment",
    GAP="write its rule unless the field is not needed, then remove the comment",
)


def check_open_marks(config: Config, diagnostics: Diagnostics) -> None:
    """Reports W940 for each mark: a guess can send a wrong value, and a gap leaves a field out."""
    for name, text in config.file_texts.items():
        if "GUESS" not in text and "GAP" not in text:
            continue
        for mark in read_marks(text):
            problem = Problem(
                code=OPEN_MARK,
                message=mark.comment.removeprefix("# ").removesuffix(": "),
                hint=_ADVICE[mark.kind],
                file=str(config.file.parent / name),
                line=mark.line,
                column=mark.column,
                place=mark.path,
            )
            diagnostics.add_blocking(problem)
