"""Finds a numbered name for a file whose name is in use.

Senders use one name for years, so the numbers are not tried one by one.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from itertools import count
from typing import Final, Literal

from esb_plugins.file_kit.new_names import fit_name

FIRST_NUMBERS: Final = range(1, 9)
"""These are tried in turn."""
MAX_RECENT_FILES: Final = 16
MAX_NUMBER: Final = 1 << 30

Earlier = Literal["none", "last", "recent", "all"]
"""The skipped files that a caller wants to see. "all" begins with the newest, and is for a repeat after a crash."""


class TooManyFiles(OSError):
    """No free name was found for a file, because every number seems to be in use."""


class _Search:
    """A binary search for a free number to add to a file name that is in use.

    Further files never lower the result, so a repeat finds its file below it, also in a folder with gaps.
    """

    def __init__(self) -> None:
        self.used = FIRST_NUMBERS[-1]
        self._free: int | None = None

    def questions(self) -> Iterator[int]:
        """Yields the numbers for which the caller must test whether a file exists, until a free one is found.

        The caller must give each result to `answer`. Raises TooManyFiles.
        """
        while self._free != self.used + 1:
            if self.used >= MAX_NUMBER:
                raise TooManyFiles("the folder has too many files of this name")
            yield 2 * self.used if self._free is None else (self.used + self._free) // 2

    def answer(self, number: int, *, is_used: bool) -> None:
        """Narrows the search for a free file name by one result: whether a file with this number exists."""
        if is_used:
            self.used = number
        else:
            self._free = number

    def skipped(self, earlier: Earlier) -> range:
        """Returns the file numbers that the search has jumped over, and that `earlier` selects to be tried anyway."""
        numbers = range(FIRST_NUMBERS.stop, self.used + 1)
        choices = {"none": range(0), "last": numbers[-1:], "recent": numbers[-MAX_RECENT_FILES:], "all": numbers[::-1]}
        return choices[earlier]


def names_to_try(name: str, is_used: Callable[[str], bool], *, earlier: Earlier = "none") -> Iterator[str]:
    """Yields the names to try for a new file: `name` itself, and then numbered names without end.

    The caller stops at the first free name. Raises TooManyFiles.
    """
    for number in FIRST_NUMBERS:
        yield _numbered(name, number)
    search = _Search()
    for number in search.questions():
        search.answer(number, is_used=is_used(_numbered(name, number)))
    for number in search.skipped(earlier):
        if is_used(_numbered(name, number)):
            yield _numbered(name, number)
    for number in count(search.used + 1):
        yield _numbered(name, number)


async def remote_names_to_try(
    name: str, is_used: Callable[[str], Awaitable[bool]], *, earlier: Earlier = "none", may_number: bool = True
) -> AsyncIterator[str]:
    """Yields the names to try for a new file on a server, as `names_to_try` does for a local folder.

    Without `may_number` it yields only `name`.
    """
    for number in FIRST_NUMBERS:
        yield _numbered(name, number)
        if not may_number:
            return
    search = _Search()
    for number in search.questions():
        search.answer(number, is_used=await is_used(_numbered(name, number)))
    for number in search.skipped(earlier):
        if await is_used(_numbered(name, number)):
            yield _numbered(name, number)
    for number in count(search.used + 1):
        yield _numbered(name, number)


def _numbered(name: str, number: int) -> str:
    """Puts a number above 1 before the endings. Long names are shortened. Folders in front of the name stay."""
    if number == 1:
        return name
    folder, slash, file = name.rpartition("/")
    stem, dot, ending = file.partition(".")
    return folder + slash + fit_name(stem, f"-{number}{dot}{ending}")
