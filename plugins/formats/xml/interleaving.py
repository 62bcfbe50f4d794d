"""Notices siblings such as Head, Line, Head, Line while a document is read. A tree has a list for each name, and so
loses their order."""

from __future__ import annotations

import threading
from typing import Final


class Interleaving(threading.local):
    """`name` is an element of the document that this thread reads, which has come again after another; else "". The
    readers serve several threads, and a second pass over the document would double their time."""

    name = ""


INTERLEAVING: Final = Interleaving()
