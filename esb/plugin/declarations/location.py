"""The declaration of where a source reads, or a target writes."""

from collections.abc import Sequence

from msgspec import Struct


class Location(Struct, frozen=True):
    """The queue, topic, file or table that a source reads or a target writes.

    `server` is a URL or `HOST:PORT`. It is "" for a path on this machine, which counts from `Context.folder`. In
    `name`, `*` and `{CEL}` match any text within a level, and `**` any number of levels. `separator` is between the
    levels. Without it the name has one level.
    """

    server: str
    name: str = ""
    separator: str = ""

    @classmethod
    def of_files(cls, server: str, folder: str, names: str | Sequence[str], recursive: bool = False) -> list[Location]:
        """Returns the files with these patterns or templates in a folder, and with `recursive` in the folders below
        it."""
        folder_pattern = f"{folder.rstrip('/')}{'/**' if recursive else ''}"
        patterns = [names] if isinstance(names, str) else names
        return [cls(server, f"{folder_pattern}/{pattern}", separator="/") for pattern in patterns]
