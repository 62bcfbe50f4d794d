"""The declaration of what a component's options name on this machine."""

import re
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

_OPENS_FILES: Final = re.compile(r"\b(attach|vacuum|pragma|load_extension)\b", re.IGNORECASE)


class Reach(Struct, frozen=True, kw_only=True):
    """The files, programs and code that options name. Drafts of the configuration are checked with it. Paths count from
    `Context.folder`; None is skipped."""

    reads: Sequence[str | None] = ()
    writes: Sequence[str | None] = ()
    programs: Sequence[str] = ()
    python: Sequence[str] = ()

    @classmethod
    def nothing(cls, options: object) -> Reach:
        """Returns an empty reach. Write `reach=Reach.nothing` if the options name nothing on this machine."""
        return cls()

    @classmethod
    def of_sqlite(cls, file: str | None, sql: str) -> Reach:
        """Returns the reach of SQL on a SQLite file. A statement that can open other files counts as a program."""
        return cls(writes=[file], programs=_OPENS_FILES.findall(sql)[:1])
