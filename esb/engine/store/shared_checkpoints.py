"""The files beside the stores of workers, with the checkpoints that they share."""

import hashlib
from pathlib import Path

from esb.config.sealed_files import read_sealed


def shared_file(data: Path, name: str, suffix: str) -> Path:
    """The path of a file that all workers use for the object of this name."""
    folder = data / "leases"
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    return folder / f"{hashlib.sha256(name.encode()).hexdigest()[:32]}.{suffix}"


def read_shared_checkpoint(data: Path, source: str) -> bytes | None:
    """The checkpoint that the last worker has saved for a source, or None. Raises StoreError without its key."""
    path = shared_file(data, source, "checkpoint")
    return (read_sealed(path) if path.exists() else b"") or None
