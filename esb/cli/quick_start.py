"""Imports the engine for `esb run`."""

from __future__ import annotations

import gc
import importlib


def import_engine() -> None:
    """Modules live as long as the process, so the garbage collector skips them."""
    gc.disable()
    try:
        importlib.import_module("esb.cli.run")
        gc.freeze()
    finally:
        gc.enable()
