"""Marks planning whose result is only shown or compared. A replay plans like a dry run but sends its result, so it is
no preview."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from esb.config.model import Place
from esb.message.guesses import ignore_guess, noting_guesses
from esb.message.message import Message

IS_PREVIEW: ContextVar[bool] = ContextVar("is_preview", default=False)
IS_COMPARING: ContextVar[bool] = ContextVar("planned aside", default=False)
IS_UNMASKED: ContextVar[bool] = ContextVar("is_unmasked", default=False)
"""A message is explained to a person who may see its hidden values."""

PASSED_STEPS: ContextVar[list[tuple[Place, Message]] | None] = ContextVar("passed_steps", default=None)
"""Collects the place and the input of each step that runs in any route, while two configurations are compared."""


@contextmanager
def previewing() -> Iterator[None]:
    """The block must not await or start tasks: a trial previews with the steps that also plan real messages."""
    token = IS_PREVIEW.set(True)
    try:
        with noting_guesses(ignore_guess):
            yield
    finally:
        IS_PREVIEW.reset(token)


def is_live_record(record: logging.LogRecord) -> bool:
    """Whether a log record comes from live processing. A comparison logs nothing."""
    return not IS_COMPARING.get()
