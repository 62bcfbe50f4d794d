"""Keeps the refresh token that a provider has given in exchange for the configured one."""

from __future__ import annotations

import asyncio
import fcntl
import hashlib
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from esb.config.durable_write import fsync_folder
from esb.config.sealed_files import read_sealed, seal_for
from esb.errors import StoreError, Unavailable

LOCK_POLL_S: Final = 0.02


class AccessToken(Struct, frozen=True):
    text: str
    renew_at: float


class Grant(Struct, frozen=True):
    """The present refresh token, and the access tokens by endpoint, client and scope. Workers share the access tokens,
    because some providers end one when they give the next."""

    refresh_token: str
    access_tokens: dict[str, AccessToken] = {}


class GrantFile:
    """The file of one configured refresh token. It is named by the hash of that token, so a new secret begins anew, and
    logins with the same secret share it."""

    def __init__(self, folder: Path, configured: str) -> None:
        self._configured = configured
        self._path = folder / f"{hashlib.sha256(configured.encode()).hexdigest()[:32]}.json"
        self._unsaved: Grant | None = None

    @asynccontextmanager
    async def locked(self) -> AsyncIterator[Grant]:
        """Yields the grant, and keeps other processes out: a refresh token may be valid for one use only. Raises
        Unavailable."""
        try:
            self._path.parent.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._path.parent.mkdir(mode=0o700, exist_ok=True)
            with open(self._path.with_suffix(".lock"), "ab", opener=_open_private) as lock:  # noqa: ASYNC230
                while not _try_lock(lock.fileno()):  # noqa: ASYNC110  # a blocking flock could not be cancelled
                    await asyncio.sleep(LOCK_POLL_S)
                if self._unsaved is not None:
                    await self.save(self._unsaved)
                yield self._read()
        except OSError as error:
            raise Unavailable(
                f"the refresh token cannot be kept in {self._path}: {error.strerror}", code="D880"
            ) from error

    async def save(self, grant: Grant) -> None:
        """Writes the grant, within `locked`. After a failure it stays in memory, and the next use writes it."""
        self._unsaved = grant
        await asyncio.to_thread(self._write, grant)
        self._unsaved = None

    def _read(self) -> Grant:
        try:
            return msgspec.json.decode(read_sealed(self._path), type=Grant)
        except FileNotFoundError:
            return Grant(self._configured)
        except StoreError as error:
            raise Unavailable(f"the refresh token cannot be read: {error}", code="D880") from error
        except msgspec.DecodeError as error:
            reason = f"{self._path} is damaged; put a new refresh token into the secret"
            raise Unavailable(reason, code="D880") from error

    def _write(self, grant: Grant) -> None:
        part = self._path.with_suffix(".part")
        with open(part, "wb", opener=_open_private) as file:
            file.write(seal_for(self._path, msgspec.json.encode(grant)))
            file.flush()
            os.fsync(file.fileno())
        part.replace(self._path)
        fsync_folder(self._path.parent)
        fsync_folder(self._path.parent.parent)


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
