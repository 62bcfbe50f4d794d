"""The sources and targets `sftp`, `ftp` and `smb`: files on a server.

Read the modules in this order:

1. `session.py`: the operations on a server. `sftp.py`, `ftp.py` and `smb.py` implement them.
2. `source.py`: polls a folder, for all protocols. `listing.py` knows which files have settled. `fetcher.py`
   downloads them, `handover.py` stores them, and `disposal.py` moves them away. `overlap.py` and `batch.py` let these
   work on several files at a time.
3. `target.py`: writes a file for each delivery, with `upload.py`.
4. `options.py` and `components.py`: declare the sources and targets to the bus.
"""

from collections.abc import Iterable
from typing import Any

from esb_plugins.adapters.remote_files.components import SOURCES, TARGETS

from esb import Component, hook


@hook
def esb_sources() -> Iterable[Component[Any]]:
    return SOURCES


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return TARGETS
