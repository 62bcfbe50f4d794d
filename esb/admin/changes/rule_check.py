"""Checks a change of a running bus against the rules of `esb_check`. Every way to change it comes here."""

import asyncio
from pathlib import Path
from tempfile import TemporaryDirectory

from msgspec.structs import replace

from esb.config.locations import restore_config
from esb.config.model import Config
from esb.config.rules import check_rules, require_rules
from esb.engine.bus import Bus
from esb.engine.store.outbox import engine_queries
from esb.errors import Problem
from esb.message.temporary_files import temporary_folder


async def require_no_new_breach(bus: Bus, config: Config) -> list[Problem]:
    """Returns the warnings that a change to `config` brings. Raises RulesBroken."""
    running = bus.config
    now = bus.clock.now()
    if not (await asyncio.to_thread(check_rules, config, now)).problems:
        return []
    definition = await bus.store.read(engine_queries.definition, running.hash)

    def compare() -> list[Problem]:
        if definition is None:
            return require_rules(config, running, now)
        with TemporaryDirectory(
            prefix="esb-rules-", dir=temporary_folder()
        ) as folder:  # the contracts on disk may be the changed ones
            snapshot = restore_config(definition, Path(folder) / "files")
            return require_rules(config, replace(running, snapshot_folder=snapshot.folder), now)

    return await asyncio.to_thread(compare)
