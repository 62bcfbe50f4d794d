"""Loads PEM files into a TLS context, through the same reader as all other keys and certificates."""

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from esb.message.temporary_files import memory_file
from esb.network.pem import read_pem


def load_identity(context: ssl.SSLContext, cert: Path, key: Path | None) -> None:
    """Loads our certificate with its chain, and its key. Without `key` that is in `cert` too. Raises OSError."""
    with strict_copy(cert) as cert_copy, strict_copy(key or cert) as key_copy:
        context.load_cert_chain(cert_copy, key_copy)


@contextmanager
def strict_copy(file: Path) -> Iterator[str]:
    """Yields the path of a copy in memory with only the blocks of a file. `ssl` takes a key only by a path."""
    with memory_file() as copy:
        copy.write(read_pem(file.read_bytes()).text.encode())
        copy.flush()
        yield f"/proc/self/fd/{copy.fileno()}"
