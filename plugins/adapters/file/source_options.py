"""The options of the source `file`, and their check."""

import os
from pathlib import Path
from typing import Final

from esb_plugins.file_kit import file_names, source_rules
from esb_plugins.file_kit.archives import Unpack
from esb_plugins.file_kit.file_names import check_match
from esb_plugins.file_kit.file_order import Order
from esb_plugins.file_kit.markers import check_trigger
from esb_plugins.file_kit.source_rules import TODAY_PLACEHOLDER, After
from esb_plugins.file_kit.target_rules import way_up
from esb_plugins.file_kit.unpacking import check_unpack
from msgspec import Struct

from esb import Duration, OptionError

DEFAULT_SETTLED_S: Final = 2.0


class FileOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the source `file`.

    `match` is a pattern or a list of patterns. `settled` is the time for which the size and the time of a file must not
    change. `trigger` names a marker file that shows that the other files are complete, or is `NAME.ok` or `STEM.ok` for
    one file. With `unpack` each member of an archive becomes a message. `done` and `bad` may contain {today}."""

    folder: str
    match: str | tuple[str, ...] = "*"
    settled: Duration | None = None
    order: Order = "path"
    trigger: str | None = None
    recursive: bool = False
    unpack: bool | Unpack = False
    after: After = "move"
    done: str = "done"
    bad: str = "bad"

    @property
    def settled_s(self) -> float:
        """The seconds for which each file must stay unchanged before it is read.

        Without a written `settled` some wait longer (`EndWait`).
        """
        return DEFAULT_SETTLED_S if self.settled is None else self.settled


def check_options(options: FileOptions) -> None:
    """Raises OptionError for a pattern instead of a folder, a `done` or `bad` outside the watched folder, an invalid
    trigger, or an invalid limit."""
    folder, _, pattern = options.folder.rpartition("/")
    if "*" in options.folder:
        hint = f'write file = "{folder or "."}", match = "{pattern}"'
        raise OptionError("folder", f'"{options.folder}" is a pattern, but file must be a folder', hint)
    check_match(options.match)
    leading_dots = way_up(options.folder)
    for name in ("done", "bad"):
        text = getattr(options, name).replace(TODAY_PLACEHOLDER, "")
        path = Path(text)
        levels = (path.relative_to(leading_dots) if path.is_relative_to(leading_dots) else path).parts
        if not levels or ".." in levels or "{" in text or path == Path(options.folder):
            raise OptionError(
                name,
                f"{name} must be another folder than the watched one, without ..",
                'write a subfolder such as "archive", which may contain {today}',
                code="E240",
            )
    source_rules.check_outcome_folders(options.after, options.done, options.bad, moves=options.after != "leave")
    check_trigger(options.trigger)
    check_unpack(options.unpack)


def exclusive_names(options: FileOptions) -> list[str]:
    """Returns the files that this source claims, for the check that no other source claims the same."""
    if options.after == "leave":
        return []
    folder = os.path.normpath(options.folder)
    in_folder = f"in folder {folder if Path(folder).is_absolute() else f'{{here}}{folder}'}"
    claimed = [f"{pattern} {in_folder}" for pattern in file_names.as_patterns(options.match)]
    return [*claimed, *(f"{files}/*" for files in claimed)] if options.recursive else claimed
