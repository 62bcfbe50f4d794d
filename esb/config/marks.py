"""Reads the comments `# GUESS path: reason` and `# GAP path: reason` of a map that is not finished."""

import re
from typing import Final, Literal

from msgspec import Struct

from esb.redaction import printable

MarkKind = Literal["GUESS", "GAP"]

OPEN_MARK: Final = "W940"
ALSO_FITS: Final = "also fits: "
_STRING_OR_COMMENT: Final = re.compile(
    r'''"""(?:[^\\]|\\.)*?"{3,5}|\'\'\'.*?'{3,5}|"(?:[^"\\\n]|\\.)*"|'[^'\n]*'|#[^\n]*''', re.DOTALL
)
_MARK: Final = re.compile(rf"#\s*(GUESS|GAP) (\S.*?)(?:: ((?:{ALSO_FITS}(.*?))|.*?))?\s*")


class MapMark(Struct, frozen=True):
    """A `# GUESS` or `# GAP` comment on a field of an unfinished map.

    A GUESS has a rule that the samples do not prove, a GAP has no rule. `path` is that of the field in the wanted
    document. `line` and `column` count from 1.
    """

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


def read_marks(text: str) -> list[MapMark]:
    """Returns the `# GUESS` and `# GAP` comments of a TOML text, which need not be valid.

    Words in a string are no mark.
    """
    marks = []
    line = 1
    counted_to = 0
    for token in _STRING_OR_COMMENT.finditer(text):
        if found := _MARK.fullmatch(token[0]):
            line, counted_to = line + text.count("\n", counted_to, token.start()), token.start()
            column = token.start() - text.rfind("\n", 0, token.start())
            kind: MarkKind = "GAP" if found[1] == "GAP" else "GUESS"
            marks.append(MapMark(kind, found[2], found[3] or "", line, column, found[4] or ""))
    return marks
