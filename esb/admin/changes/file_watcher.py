"""`[bus] reload = "watch"`: applies the configuration as soon as its files are written completely."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path

lazy from watchfiles import awatch

from esb.config.file_paths import COMPANION_FOLDERS
from esb.config.locations import hash_files, rejection_reason
from esb.config.model import Config
from esb.errors import Busy, EsbError, describe
from esb.plugin.local_files import folder_files

log = logging.getLogger("esb.config")

STABLE_S = 0.2
"""The files must stay unchanged this long: an editor may still write them."""
CHECK_INTERVAL_MS = 5000
"""The files are checked this often, because not every file system reports changes."""


async def watch_files(current: Callable[[], Config], apply: Callable[[], Awaitable[object]]) -> None:
    """Calls `apply` after each change of the configuration's files. An error is logged once, and the old configuration
    stays. After Busy it tries again. Runs until cancelled."""
    # A write since the configuration was loaded counts as a change. Files that were rolled back from do not.
    known = await _stable(current().file) if rejection_reason(current().file) else ""
    while True:
        found = await _stable(current().file)
        if found != known:
            known = found
            try:
                await apply()
            except Busy as error:
                log.info("the configuration on disk is applied later: %s", describe(error))
                known = ""
            except (EsbError, OSError) as error:
                log.error("the configuration on disk is not applied, the previous one continues:\n%s", describe(error))
        try:
            # The folders are listed each time: another configuration may have other folders.
            async for _ in awatch(
                *_folders(current()), recursive=False, rust_timeout=CHECK_INTERVAL_MS, yield_on_timeout=True
            ):
                break
        except (OSError, RuntimeError) as error:
            log.debug("changes of the configuration file cannot be watched: %s", describe(error))
            await asyncio.sleep(CHECK_INTERVAL_MS / 1000)


async def _stable(file: Path) -> str:
    """Waits until two reads of the configuration's files give the same hash, and returns that hash."""
    before = ""
    while (found := await asyncio.to_thread(hash_files, file)) != before:
        before = found
        await asyncio.sleep(STABLE_S)
    return found


def _folders(config: Config) -> list[Path]:
    """The folders with files of the configuration, without the folder of the store, which changes all the time."""
    files = {(config.folder / name).parent for name in config.file_texts}
    inner = {path for name in COMPANION_FOLDERS for path in (config.folder / name).rglob("*") if path.is_dir()}
    named = {config.folder / name for name in (*COMPANION_FOLDERS, config.bus.plugins) if name}
    inner |= {path.parent for path in folder_files(config.folder / config.bus.plugins)} if config.bus.plugins else set()
    return sorted(path for path in {config.folder, *files, *inner, *named} if path.is_dir())
