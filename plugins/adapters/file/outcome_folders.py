"""The folders `done` and `bad` of a file source: computes their paths, and recognises them during a scan."""

from __future__ import annotations

import re
from datetime import datetime
from pathlib import Path
from zoneinfo import ZoneInfo

from esb_plugins.file_kit.source_rules import TODAY_PLACEHOLDER


class OutcomeFolder:
    """The `done` or the `bad` folder. Its path is relative to the configuration's folder if it begins with the same
    part as the watched path, or else to the folder in which a file was found."""

    def __init__(self, base: Path, watched: str, name: str, zone: ZoneInfo) -> None:
        self._base = base
        self._name = name
        self._zone = zone
        path = Path(name)
        self._is_below_base = path.is_absolute() or path.parts[:1] == Path(watched).parts[:1]

    def path_at(self, folder: Path, now: float) -> Path:
        """Returns the target path for a file from `folder` at the time `now` (seconds since the epoch)."""
        today = datetime.fromtimestamp(now, self._zone).date().isoformat()
        return self._parent_of(folder) / self._name.replace(TODAY_PLACEHOLDER, today)

    def _parent_of(self, folder: Path) -> Path:
        return self._base if self._is_below_base else folder

    def matches(self, folder: Path, parent: Path) -> bool:
        """Whether `folder`, which is in `parent`, is this folder, of any day. Both paths are resolved, because
        otherwise a differently written path would let processed files be read again."""
        first = Path(self._name).parts[0]
        whole = self._base / self._name if self._is_below_base else parent / first
        pattern = re.escape(str(whole.resolve())).replace(re.escape(TODAY_PLACEHOLDER), r"\d{4}-\d\d-\d\d")
        return re.fullmatch(pattern, str(folder.resolve())) is not None
