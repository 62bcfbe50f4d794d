"""Imports the engine for `esb run` without the costs that Python and aiohttp add to every start."""

from __future__ import annotations

import gc
import importlib
import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

_CONNECTING_METHODS: Final = ("wrap_bio", "wrap_socket")
_FROZENLIST_VARIABLE: Final = "FROZENLIST_NO_EXTENSIONS"


def import_engine() -> None:
    """Call it before any thread is started. Modules stay for good, so the garbage collector skips them."""
    gc.disable()
    try:
        with _certificates_at_first_use(), _frozenlist_in_python():
            importlib.import_module("esb.cli.run")
        gc.freeze()
    finally:
        gc.enable()


@contextmanager
def _certificates_at_first_use() -> Iterator[None]:
    """A TLS context that is made in the block reads the certificates of the system at its first connection. aiohttp
    makes two contexts when it is imported, which takes a tenth of the start. Only a plugin may ever use them."""
    ssl.SSLContext.set_default_verify_paths = _defer_certificates  # type: ignore[method-assign, assignment]
    try:
        yield
    finally:
        del ssl.SSLContext.set_default_verify_paths  # the inherited method applies again


@contextmanager
def _frozenlist_in_python() -> Iterator[None]:
    """The compiled form of aiohttp's `frozenlist` loads the C++ library, 1 MB, for a few short lists."""
    before = os.environ.get(_FROZENLIST_VARIABLE)
    os.environ[_FROZENLIST_VARIABLE] = before or "1"
    try:
        yield
    finally:
        if before is None:
            del os.environ[_FROZENLIST_VARIABLE]


def _defer_certificates(context: ssl.SSLContext) -> None:
    for name in _CONNECTING_METHODS:
        setattr(context, name, partial(_load_and_connect, context, name))


def _load_and_connect(context: ssl.SSLContext, method: str, /, *arguments: Any, **options: Any) -> Any:
    context.set_default_verify_paths()
    for name in _CONNECTING_METHODS:
        vars(context).pop(name, None)
    return getattr(context, method)(*arguments, **options)
