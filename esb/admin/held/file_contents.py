"""Makes digests of the rows of stored files, and compares two files by them."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

from esb.admin.control_bus import ControlBus
from esb.dry_run.replan import Replanner
from esb.engine.routing.compiled_route import CompiledStep
from esb.engine.routing.plan_context import PlanListener
from esb.engine.routing.purpose import previewing
from esb.engine.store.records import NewDelivery
from esb.engine.store.sqlite.body_file import body_file_of
from esb.engine.store.staged.open_messages import messages_with_answers
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import EsbError
from esb.message.message import Message

MAX_ROWS: Final = 2000
"""The first rows of a file, which stand for all."""
MAX_VALUES: Final = 10_000


class FileContent(NamedTuple):
    """Hashes of a file's rows, by which a later file is recognised as its repeat or correction.

    `rows` are hashed as they are read, and `outputs` as they are sent. The first differ where a head has the time of
    the export, the second where a map adds a time or an id.
    """

    rows: set[int]
    outputs: set[int]
    values: Sequence[int] = ()
    """A digest of each value; none for a large file."""
    config_hash: str = ""

    def is_repeated_by(self, later: FileContent) -> bool:
        """Whether a later file has at least half of this file's rows or outputs. Half are enough, because a file of two
        rows has only one good row.
        """
        pairs = ((self.rows, later.rows), (self.outputs, later.outputs))
        return any(0 < len(own) <= 2 * len(own & other) for own, other in pairs)

    def is_corrected_by(self, later: FileContent, running_hash: str) -> bool:
        """Whether a later file seems to correct this one, because it differs in only one value. This serves for a
        single row or document, which has no good row to repeat.

        That value must be why the later file has passed, so the result is false if the configuration was changed before
        it came.
        """
        came_after_change = later.config_hash == running_hash != self.config_hash
        if came_after_change or len(self.values) != len(later.values):
            return False
        pairs = set(zip(self.values, later.values, strict=True))
        return len(pairs) > 1 and sum(old != new for old, new in pairs) == 1


class FileContents:
    """Reads and caches the digests of stored files. Each file is planned once, by the running configuration."""

    def __init__(self, control: ControlBus) -> None:
        bus = control.require_bus()
        self._control = control
        self._find_body = partial(body_file_of, bus.store.folder)
        self._replanner = Replanner(
            bus.config, bus.planners.all(), bus.services.codec, bus.watchdog, services=bus.services
        )
        self._known: dict[int, FileContent | None] = {}

    async def read(self, row: int) -> FileContent | None:
        """Returns the digests of the file that is the message in this row.

        None for a file whose body is pruned or damaged.
        """
        if row not in self._known:
            self._known[row] = None
            with suppress(KeyError, OSError, EsbError):
                for message in await self._control.query(messages_with_answers, [row], self._find_body):
                    if message.body is not None or message.body_file is not None:
                        self._known[row] = await asyncio.to_thread(self._plan, message)
        return self._known[row]

    def _plan(self, message: OpenMessage) -> FileContent:
        read = _ReadRows()
        with previewing():
            result = self._replanner.plan(message, read)
        outputs = {
            hash((new.target, new.order_key, plan.content(new)))
            for plan in result.with_inner()
            for new in plan.deliveries
        }
        has_all_values = len(read.values) < MAX_VALUES and (read.digests or len(result.inner) == 1)
        return FileContent(
            rows=read.digests or {hash(part.body) for part in result.inner},
            outputs=outputs,
            values=read.values if has_all_values else (),
            config_hash=message.config_hash,
        )


class _ReadRows(PlanListener):
    """Collects digests of a file's rows and values from its read step while it is planned, so that two files can be
    compared.
    """

    def __init__(self) -> None:
        self.digests: set[int] = set()
        self.values: list[int] = []

    def on_step(self, step: CompiledStep, before: Message, after: Sequence[Message] | BaseException | None) -> None:
        if step.effect.body == "read" and isinstance(after, Sequence):
            for message in after:
                self.digests.update(islice(_digest_rows(message.body), MAX_ROWS))
                self._note_values(message)
        else:
            self._note_values(before)

    def on_delivery(self, message: Message, delivery: NewDelivery) -> None:
        self._note_values(message)

    def _note_values(self, message: Message) -> None:
        """Keeps the digests of the values of a message.

        Only the first tree counts. Of a streamed file that is its first row.
        """
        if not self.values and isinstance(message.body, Mapping | list):
            self.values = list(islice(_digest_values(message.body), MAX_VALUES))


def _digest_values(tree: Any) -> Iterator[int]:
    for value in _list_fields(tree):
        if isinstance(value, list):
            for item in value:
                yield from _digest_values(item)
        else:
            yield hash(str(value))


def _digest_rows(tree: Any, around: int = 0) -> Iterator[int]:
    """A digest of each innermost list item with the values around it: equal lines of two orders are different rows."""
    fields = list(_list_fields(tree))
    digest = hash((around, *(str(value) for value in fields if not isinstance(value, list))))
    items = [item for value in fields if isinstance(value, list) for item in value]
    if not items:
        yield digest
    for item in items:
        yield from _digest_rows(item, digest)


def _list_fields(tree: Any) -> Iterator[Any]:
    if isinstance(tree, Mapping):
        for name in sorted(tree, key=str):
            yield from _list_fields(tree[name])
    else:
        yield tree
