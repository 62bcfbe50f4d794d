"""The configurations that a rollback or a promotion has ended. Both write no file, so the disk may still have them."""

import asyncio
from collections.abc import Mapping, Sequence
from itertools import takewhile
from typing import Final

from msgspec import Struct

from esb.admin.changes.unapplied_files import decode_files
from esb.config.stored_tables import version_of
from esb.engine.bus import Bus
from esb.engine.store.config_changes import LOOKUP_CHANGE, TABLE_CHANGE, RecordedChange, read_history
from esb.engine.store.outbox import engine_queries

_SUPERSEDING: Final = frozendict({"rollback": "rollback", "promote": "promotion"})
"""The changes that leave the files on disk as they are, with their nouns."""


class SupersededFiles(Struct, frozen=True):
    """The versions of the files of each superseded configuration, by name. `cause` names the last such change."""

    configs: Sequence[Mapping[str, str]] = ()
    cause: str = ""

    def has(self, name: str, content: bytes | None) -> bool:
        """Whether a superseded configuration had this content in a file. None stands for a missing file."""
        return any(files.get(name) == _version(content) for files in self.configs)

    def differ_from(self, name: str, content: bytes | None) -> bool:
        """Whether a superseded configuration had another content in a file."""
        return any(files.get(name) != _version(content) for files in self.configs)

    def describe_later_edit(self, name: str) -> str:
        """Says why a file that is neither the running nor a superseded one cannot be merged into a draft."""
        return f"{name} was edited on disk after the {self.cause}, and may still have the change that it has ended"


def _version(content: bytes | None) -> str | None:
    return None if content is None else version_of(content)


async def read_superseded(bus: Bus) -> SupersededFiles:
    """Reads the configurations that were superseded since the files on disk were last applied."""
    changes = select_superseding(await bus.store.query(read_history, 10_000))
    configs = []
    for name in dict.fromkeys(item.plan.before for item in changes):
        definition = await bus.store.read(engine_queries.definition, name)
        if definition is not None:
            configs.append(await asyncio.to_thread(_list_versions, definition))
    return SupersededFiles(configs, _SUPERSEDING[changes[0].what] if changes else "")


def select_superseding(history: Sequence[RecordedChange]) -> list[RecordedChange]:
    """The rollbacks and promotions since the files on disk were last applied, the newest first."""
    recent = takewhile(lambda item: item.what in (*_SUPERSEDING, TABLE_CHANGE, LOOKUP_CHANGE), history)
    return [item for item in recent if item.what in _SUPERSEDING]


def _list_versions(definition: bytes) -> dict[str, str]:
    return {name: version_of(content) for name, content in decode_files(definition).items()}
