"""Remembers since when the listings of a source show each file unchanged, and judges from that whether it is whole."""

from collections.abc import Callable, Mapping, Sequence

from esb_plugins.adapters.remote_files.options import SourceOptions
from esb_plugins.adapters.remote_files.remote_file import RemoteFile
from esb_plugins.file_kit.end_wait import EndWait, LastEvent, NeededEnd

from esb import Context

FindEvent = Callable[[RemoteFile], LastEvent]


def first_seen(files: Sequence[RemoteFile], before: Mapping[RemoteFile, float], now: float) -> dict[RemoteFile, float]:
    """Returns for each file the time since which the listings show it with the same size and modification time."""
    return {file: before.get(file, now) for file in files}


class Listing:
    """The last listing of a source: its folder `root`, its start `begun_at`, and `since` when each file is the same."""

    def __init__(self, options: SourceOptions, context: Context, find_event: FindEvent) -> None:
        self._settled_s = options.settled_s
        self._find_event = find_event
        self.end_wait = EndWait(context, options, is_atomic=options.is_atomic)
        self.root = ""
        self.begun_at = 0.0
        self.since: dict[RemoteFile, float] = {}

    def had_settled(self, file: RemoteFile, listed_at: float) -> bool:
        """Whether a file had been listed unchanged for `settled` at this time."""
        return max(listed_at - self.since[file], 0) >= self._settled_s

    def needed_end(self, file: RemoteFile) -> NeededEnd:
        return self.end_wait.needed_end(
            self._find_event(file),
            unchanged_s=self.begun_at - self.since[file],
            age_s=self.begun_at - file.mtime if file.has_state else 0.0,
        )

    def proof_fields(self, file: RemoteFile) -> dict[str, bool]:
        """The fields of a file's message that say how esb knows that it is whole."""
        return self.end_wait.proof_fields(self._find_event(file))
