"""The source and the target `file`: read files from a folder, and write files into one.

Begin with source.py, which scans and claims, and handover.py, which submits the claimed files; or with target.py.
Each hook imports its own side, because many configurations use only one.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from esb import Component, hook


@hook
def esb_sources() -> Iterable[Component[Any]]:
    from esb_plugins.adapters.file.source import SOURCE

    return [SOURCE]


@hook
def esb_targets() -> Iterable[Component[Any]]:
    from esb_plugins.adapters.file.target import TARGET

    return [TARGET]
