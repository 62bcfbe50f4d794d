"""A target that is kept equal gets the rows of a file first, and then its list, which deletes the other keys."""

from math import inf


class DeletingLists:
    """Knows where and since when the list of each file is in force. A file is named by its first row."""

    def __init__(self) -> None:
        self.targets: dict[str, str] = {}
        """A redirect moves rows, but never a list."""
        self._held: set[str] = set()
        self._since: dict[str, float] = {}

    def note_held(self, files: set[str], writes: int) -> None:
        """These lists wait for the operator after so many writes. Those that no longer wait were released."""
        self._since |= dict.fromkeys(self._held, writes)
        self._since |= dict.fromkeys(files, inf)
        self._held = files

    def discard(self, file: str) -> None:
        self._held.discard(file)

    def is_in_force(self, file: str, target: str, writes: int) -> bool:
        return self.targets.get(file, target) == target and self._since.get(file, 0) <= writes
