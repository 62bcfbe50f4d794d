"""Lets a source go on with its folder while the steps of a stored file wait for another system.

Only the end of the steps decides between `done` and `bad`, so the file stays where it is until then. Nothing here
outlasts a restart: the source then submits the file again, and the bus recognises it by its source message ID.
"""

import asyncio
import contextvars
import math
from collections.abc import Hashable, Sequence
from contextlib import suppress
from typing import Final

from msgspec import Struct

from esb import Accepted, Context, PlanResult, StoreError

PATIENCE_S: Final = 0.5
"""How long a source waits for steps that ask other systems. Most files therefore move in the poll that reads them."""

Plan = asyncio.Future[PlanResult]


class _Waiting[Action](Struct):
    """The messages of one file, and what the source has to do when their steps have ended."""

    plans: list[Plan]
    actions: list[Action]


class WaitingFiles[File: Hashable, Action]:
    """The files of a source that are stored, and wait for the end of their steps. The source must not read them."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._files: dict[File, _Waiting[Action]] = {}
        self._running: set[Plan] = set()

    def __contains__(self, file: object) -> bool:
        return file in self._files

    def __len__(self) -> int:
        return len(self._files)

    async def follow(self, messages: Sequence[Accepted]) -> dict[str, Plan]:
        """Returns the outcome of the steps for each message, by its ID. It is not done yet if the steps take long.

        A split is waited for to its end. It depends on no other system, and later files should not overtake its rows.
        """
        plans = {message.id: self._start(message) for message in messages}
        with self._context.waiting(math.inf):
            while unfinished := [plan for plan in plans.values() if not plan.done()]:
                _, late = await asyncio.wait(unfinished, timeout=PATIENCE_S)
                if not await self._is_any_being_split([uid for uid, plan in plans.items() if plan in late]):
                    break
        return plans

    def _start(self, message: Accepted) -> Plan:
        # In the context of the source, this wait for the bus would hide a later poll that hangs.
        plan = asyncio.create_task(_read_outcome(message), name=f"steps of {message.id}", context=contextvars.Context())
        self._running.add(plan)
        plan.add_done_callback(self._running.discard)
        return plan

    async def _is_any_being_split(self, uids: Sequence[str]) -> bool:
        with suppress(StoreError):  # the status names a store that fails
            for uid in uids:
                status = await self._context.message_status(uid)
                if status is not None and status.is_being_split:
                    return True
        return False

    def add(self, file: File, plans: Sequence[Plan], action: Action) -> None:
        """Puts off an action on a file until these plans, and all others of the file, are done."""
        waiting = self._files.setdefault(file, _Waiting([], []))
        waiting.plans += plans
        waiting.actions.append(action)

    def list_ready(self) -> list[File]:
        """Returns the files whose steps have ended, in the order in which they were read."""
        return [file for file, waiting in self._files.items() if all(plan.done() for plan in waiting.plans)]

    def take(self, file: File) -> list[Action]:
        """Forgets a file that is ready, and returns its actions.

        There are none if the bus could not tell an outcome. The file is then submitted again, as after a restart.
        """
        waiting = self._files.pop(file)
        errors = [plan.exception() for plan in waiting.plans]
        return [] if any(errors) else waiting.actions

    async def close(self) -> None:
        """Stops waiting, and forgets all files."""
        self._files.clear()
        for plan in self._running:
            plan.cancel()
        await asyncio.gather(*self._running, return_exceptions=True)


def is_correction(message: Accepted, plan: Plan | None) -> bool:
    """Whether a file corrects the rejected files of its name: it is new, and its steps have not failed so far."""
    has_failed = plan is not None and plan.done() and plan.result().state == "quarantined"
    return not message.duplicate and not has_failed


async def _read_outcome(message: Accepted) -> PlanResult:
    return PlanResult(state="open") if message.planned is None else await message.planned()
