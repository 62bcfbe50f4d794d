"""The background tasks of a bus. A task that fails ends the bus: none stops unnoticed."""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from typing import Any

from esb.errors import StoreError


def release_frames(task: asyncio.Task[Any]) -> None:
    """Frees the frames of a cancelled task. They often refer to the task or its error, and such a reference cycle
    stays in memory if it was frozen at a reload."""
    if task.cancelled():
        try:
            task.result()
        except asyncio.CancelledError as error:
            error.__traceback__ = None


class Tasks:
    """Starts tasks that run as long as the bus is open."""

    def __init__(self, group: asyncio.TaskGroup) -> None:
        self._group = group
        self._tasks: set[asyncio.Task[None]] = set()

    def start(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        task = self._group.create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(release_frames)
        return task

    def cancel(self) -> None:
        """Cancels the tasks. `TaskGroup.cancel` would also cancel the task that opened the bus, and refuse a task that
        a cancelled one starts to record its end."""
        for task in list(self._tasks):
            task.cancel()


@asynccontextmanager
async def watched_tasks() -> AsyncIterator[Tasks]:
    """Tasks that live as long as the block: one that fails cancels the block, and the end of the block cancels them. An
    exception of the block is raised unchanged, and so is a StoreError that ends a task."""
    raised: Exception | None = None
    try:
        async with asyncio.TaskGroup() as group:
            tasks = Tasks(group)
            try:
                yield tasks
            except Exception as error:
                raised = error
            finally:
                tasks.cancel()
    except ExceptionGroup as errors:
        foreseen = next((error for error in errors.exceptions if isinstance(error, StoreError)), None)
        if foreseen is None:
            raise
        raise foreseen from errors
    if raised is not None:
        raise raised
