"""The source and the target `file`: read files from a folder, and write files into one.

Read the source in this order:

1. `source_options.py`: the options and their check.
2. `source.py`: polls the folder, and finds the files that are complete. `SOURCE` at its end declares it to the bus.
3. `claimed_files.py`: claims a file by renaming it into `work`, under an id that outlasts a crash.
4. `handover.py`: gives the claimed files to the bus, and then moves them to `done` or `bad` (`outcome_folders.py`).

Read the target in this order:

1. `target.py`: writes one file for each delivery. `TARGET` at its end declares it to the bus.
2. `durable_files.py`: the writes and moves that survive a power cut. The source uses them too.
3. `appending.py`: adds lines to a file instead. `journal.py` and `written_ids.py` prevent repeats, and `rolling.py`
   begins new files.

The other modules have one topic each:

- A sender has not finished a file: `triggers.py`, `early_files.py`, `pending_deletes.py`.
- Files stay in the folder: `left_files.py` on purpose, `unread_files.py` by mistake.
- A folder is idle, or several nodes share it: `empty_folder.py`, `folder_lock.py`.
- A trace goes on through a file: `trace_context.py`.
- `esb plugin check` needs a sender and a receiver: `peers.py`.

Each hook imports its own side, because many configurations use only one.
"""

from collections.abc import Iterable
from typing import Any

lazy from esb_plugins.adapters.file.source import SOURCE
lazy from esb_plugins.adapters.file.target import TARGET

from esb import Component, hook


@hook
def esb_sources() -> Iterable[Component[Any]]:
    return [SOURCE]


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return [TARGET]
