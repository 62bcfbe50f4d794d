"""Loads PEM files into a TLS context, through the same reader as all other keys and certificates."""

from __future__ import annotations

import ctypes
import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from esb.network.pem import read_pem

_MFD_CLOEXEC: Final = 1


def load_identity(context: ssl.SSLContext, cert: Path, key: Path | None) -> None:
    """Loads our certificate with its chain, and its key. Without `key` that is in `cert` too. Raises OSError."""
    with strict_copy(cert) as cert_copy, strict_copy(key or cert) as key_copy:
        context.load_cert_chain(cert_copy, key_copy)


@contextmanager
def strict_copy(file: Path) -> Iterator[str]:
    """Yields the path of a copy with only the blocks of a file. `ssl` takes a key only by a path.

    The copy is only in memory. Portable builds of Python, such as conda-forge's, lack `os.memfd_create`.
    """
    text = read_pem(file.read_bytes()).text
    descriptor = ctypes.CDLL(None, use_errno=True).memfd_create(b"esb-pem", _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    with os.fdopen(descriptor, "wb") as copy:
        copy.write(text.encode())
        copy.flush()
        yield f"/proc/self/fd/{descriptor}"
