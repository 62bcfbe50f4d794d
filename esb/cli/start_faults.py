"""Tells a service manager, by the exit code, whether another start can succeed.

Without a manager, `esb run` ends with 2 for a missing secret as for a wrong configuration. The unit does not restart a
bus that ends with 2, so under a manager a fault that can pass by itself has a code of its own.
"""

import errno
import glob
import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import takewhile
from pathlib import Path
from typing import Final

from esb.cli.config_files import PluginUnavailable
from esb.cli.output import CommandError
from esb.cli.service_manager import ServiceManager
from esb.config.file_paths import COMPANION_FOLDERS, DEFAULT_DATA, plugins_folder, read_head
from esb.engine.store.sqlite.machine_needs import UnfitMachine
from esb.errors import SecretMissing, StoreError

EXIT_INVALID_CONFIG: Final = 2
EXIT_TRY_AGAIN: Final = os.EX_TEMPFAIL
_PATH_TOO_LONG: Final = "S585"


@contextmanager
def reporting_faults(manager: ServiceManager, file: Path | None) -> Iterator[None]:
    """Adjusts the exit code of a failed start, so that the service manager knows whether to try again.

    It also reports the first line of the CommandError as the status of the service.
    """
    if not manager.is_listening:
        yield
        return
    was_incomplete = _lacks_folder(file)  # the folder may appear between the fault and the second look
    try:
        yield
    except CommandError as error:
        if error.code == EXIT_INVALID_CONFIG and (was_incomplete or _can_pass(error) or _lacks_folder(file)):
            error.code = EXIT_TRY_AGAIN
        elif _is_wrong_place(error.__cause__, file):
            error.code = EXIT_INVALID_CONFIG
        manager.report_status(error.message.partition("\n")[0])
        raise


def _can_pass(error: BaseException | None) -> bool:
    """Whether a failure of the start may be temporary: something could not be read, as opposed to being read and found
    wrong.
    """
    if error is None or isinstance(error, ssl.SSLError):
        return False
    if isinstance(error, (SecretMissing, OSError, PluginUnavailable)):
        return True
    return _can_pass(error.__cause__ or error.__context__)


def _is_wrong_place(error: BaseException | None, file: Path | None) -> bool:
    """Whether the store can never be where `[bus] data` puts it. Without that key it is in the folder of the
    configuration, which a service cannot write to."""
    if not isinstance(error, StoreError):
        return False
    if isinstance(error, UnfitMachine) or error.code == _PATH_TOO_LONG:
        return True
    cause = error.__cause__
    if file is None or not isinstance(cause, OSError) or cause.errno not in (errno.EROFS, errno.EACCES):
        return False
    return str(cause.filename) == str(file.parent / DEFAULT_DATA) and not os.path.lexists(cause.filename)


def _lacks_folder(file: Path | None) -> bool:
    """Whether the configuration, or a part of it that is kept elsewhere, looks like a share that is not mounted."""
    if file is None:
        return False
    home = Path(os.path.realpath(file.parent))
    places = (Path(os.path.realpath(place)) for place in _list_places(file))
    return _is_absent(home) or any(_is_absent(place) for place in places if not place.is_relative_to(home))


def _list_places(file: Path) -> Iterator[Path]:
    """The folders of plugins and of included files, and the links among the files of a configuration."""
    if plugins := plugins_folder(file):
        yield plugins
    named = read_head(file).get("include", [])
    patterns = named if isinstance(named, list) else [named]
    for pattern in patterns:
        parts = Path(str(pattern)).parent.parts
        yield file.parent.joinpath(*takewhile(lambda part: glob.escape(part) == part, parts))
    with suppress(OSError):
        yield from filter(os.path.islink, file.parent.iterdir())
        for name in COMPANION_FOLDERS:
            yield from filter(os.path.islink, (file.parent / name).rglob("*"))


def _is_absent(place: Path) -> bool:
    """Whether nothing can be read there: the place is missing, closed, or an empty folder."""
    try:
        return not place.is_file() and not any(place.iterdir())
    except OSError:
        return True
