"""The comments `# GUESS path: reason` and `# GAP path: reason`, and the warnings of `esb check` for them."""

from __future__ import annotations

import re
from typing import Final, Literal

from msgspec import Struct

from esb.config.model import Config
from esb.config.rules import Rules, Verdict
from esb.errors import Problem
from esb.features.new_map.expression import Expression, spell
from esb.redaction import printable

MarkKind = Literal["GUESS", "GAP"]

ONE_ITEM: Final = "no sample has a second item"
ONE_VALUE: Final = "one value does not prove this rule"
ALSO_FITS: Final = "also fits: "
_STRING_OR_COMMENT: Final = re.compile(
    r'''"""(?:[^\\]|\\.)*?"{3,5}|\'\'\'.*?'{3,5}|"(?:[^"\\\n]|\\.)*"|'[^'\n]*'|#[^\n]*''', re.DOTALL
)
_MAX_REASON_CHARS: Final = 80
_BETWEEN_REASONS: Final = "; and "
_MARK: Final = re.compile(rf"#\s*(GUESS|GAP) (\S.*?)(?:: ((?:{ALSO_FITS}(.*?))|.*?))?\s*")
_ADVICE: Final = {
    "GUESS": "correct the rule if it is wrong, then remove the comment",
    "GAP": "write its rule, then remove the comment",
}


class Mark(Struct, frozen=True):
    """A GUESS has a rule that the samples do not prove, a GAP has no rule. `path` is that of the field in the wanted
    document. `line` and `column` count from 1."""

    kind: MarkKind
    path: str
    reason: str
    line: int = 0
    column: int = 0
    rival: str = ""
    """An expression that can replace the rule in the mark's line, or in the line below a mark that stands alone."""

    @property
    def comment(self) -> str:
        """The mark as a comment of TOML, on one line."""
        return printable(f"# {self.kind} {self.path}: {self.reason}")


class Rival(str):
    """The reason of a GUESS whose field has another rule that fits too. Only the map can spell that rule exactly."""

    expression: Expression


def describe_rival(rule: Expression) -> Rival:
    reason = Rival(f"{spell(rule)} fits too")
    reason.expression = rule
    return reason


def join_reasons(first: str, second: str) -> str:
    """The reason for a rule of two parts. A part that is proven has none."""
    return f"{first}{_BETWEEN_REASONS}{second}" if first and second else first or second


def shorten(reason: str) -> str:
    """A reason of which each part fits a line."""
    return _BETWEEN_REASONS.join(
        part if len(part) <= _MAX_REASON_CHARS else f"{part[: _MAX_REASON_CHARS - 3]}..."
        for part in reason.split(_BETWEEN_REASONS)
    )


def read_marks(text: str) -> list[Mark]:
    """The marks in the comments of a TOML text, which need not be valid. Words in a string are no mark."""
    marks, line, counted_to = [], 1, 0
    for token in _STRING_OR_COMMENT.finditer(text):
        if found := _MARK.fullmatch(token[0]):
            line, counted_to = line + text.count("\n", counted_to, token.start()), token.start()
            column = token.start() - text.rfind("\n", 0, token.start())
            kind: MarkKind = "GAP" if found[1] == "GAP" else "GUESS"
            marks.append(Mark(kind, found[2], found[3] or "", line, column, found[4] or ""))
    return marks


def _warn_about_marks(config: Config, now: float) -> Verdict:
    marks = ((name, mark) for name, text in config.file_texts.items() for mark in read_marks(text))
    return Verdict([_as_warning(mark, str(config.file.parent / name)) for name, mark in marks])


def _as_warning(mark: Mark, file: str) -> Problem:
    message = mark.comment.removeprefix("# ").removesuffix(": ")
    return Problem("W940", message, _ADVICE[mark.kind], file, mark.line, mark.column, mark.path, severity="warning")


RULES: Final = Rules("", _warn_about_marks)
