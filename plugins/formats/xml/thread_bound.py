"""Keeps the parsers and stylesheets of lxml from sharing their memory among threads.

lxml has one dictionary of names for each thread, and writes to it without a lock. A thread whose first parser comes
from another thread takes over the dictionary of that thread. A stylesheet writes to the dictionary of the thread that
has compiled it, and has one log of errors for all its calls.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from lxml import etree


class ThreadParser(threading.local):
    """`parser` is another object in each thread."""

    def __init__(self, **options: Any) -> None:
        self.parser = etree.XMLParser(**options)


class TransformPool:
    """A stylesheet for any number of threads. Each call has a compiled copy for itself. Raises what `compile` does."""

    def __init__(self, compile: Callable[[], Any]) -> None:
        self._compile = compile
        self._idle = [self._new_transform()]

    def __call__(self, document: Any, /, **params: Any) -> Any:
        try:
            transform = self._idle.pop()
        except IndexError:
            transform = self._new_transform()
        try:
            return transform(document, **params)
        finally:
            self._idle.append(transform)

    def _new_transform(self) -> Any:
        """The thread ends at once, and so leaves its dictionary to the stylesheet."""
        with ThreadPoolExecutor(1, "esb-xslt") as thread:
            return thread.submit(self._compile).result()
