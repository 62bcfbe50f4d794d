"""Sends the receipts that a partner wants in a request of their own.

Each waits in a file until the partner has it, so that it outlasts a restart. A receipt has no values of its document.
"""

import asyncio
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final
from uuid import uuid4

import msgspec
from esb_plugins.adapters.as2.mime import Entity
from esb_plugins.adapters.as2.options import As2Source
from esb_plugins.adapters.file.durable_files import replace_file
from esb_plugins.adapters.http.client import Client
from esb_plugins.adapters.http.client_settings import read_settings
from esb_plugins.adapters.http.outcome import classify_response, delivery_error
from esb_plugins.adapters.http.serving.problems import RequestRefused
from msgspec import Struct

from esb import Busy, Context, DeliveryError, Remote, describe, one_line

FIRST_DELAY_S: Final = 0.2
"""Some partners begin to wait for a receipt only when they have read our response."""
MAX_RETRY_DELAY_S: Final = 300.0
TIMEOUT_S: Final = 30.0
LIFETIME_S: Final = 7 * 86400.0
"""After this time a receipt is given up. The partner can get a new one by sending its document again."""
_PROBLEM_KEY: Final = "receipts"


class WaitingReceipt(Struct, frozen=True):
    """A receipt for the partner, with the time at which it was made."""

    url: str
    headers: dict[str, str]
    body: bytes
    created: float


def check_receipt_url(url: str, options: As2Source, context: Context) -> None:
    """Raises RequestRefused for a URL on another host than the partner's. No signature covers this header."""
    host = Remote.of_url(options.as2).host
    if Remote.of_url(url).host != host or not url.lower().startswith(("http://", "https://")):
        reason = f"Receipt-Delivery-Option must be a URL on {host}"
        context.logger("as2").warning("%s refuses a message: %s, not %s", context.name, reason, one_line(url, 200))
        raise RequestRefused("A316", reason)


class ReceiptQueue:
    """The receipts that wait for one partner."""

    def __init__(self, options: As2Source, context: Context) -> None:
        self._options = options
        self._context = context
        partner = sha256(repr((options.us, options.them)).encode()).hexdigest()[:16]
        self._folder = context.folder / context.data_folder / "as2-receipts" / partner
        self._waiting: list[Path] = []
        self._has_new = asyncio.Event()

    async def add(self, url: str, receipt: Entity) -> None:
        """Queues a receipt for sending, and returns when it is on disk. Raises Busy."""
        waiting = WaitingReceipt(url, dict(receipt.headers), receipt.body, self._context.clock.now())
        try:
            self._waiting.append(await self._context.thread(self._write, waiting))
        except OSError as error:
            raise Busy("the receipt cannot be stored now") from error
        self._has_new.set()

    def _write(self, waiting: WaitingReceipt) -> Path:
        self._folder.mkdir(parents=True, exist_ok=True)
        file = self._folder / f"{uuid4().hex}.receipt"
        replace_file(file, msgspec.msgpack.encode(waiting))
        return file

    async def run(self) -> None:
        """Sends the receipts until cancelled, beginning with those of an earlier run, of whichever worker."""
        left = await self._context.thread(lambda: list(self._folder.glob("*.receipt")))
        self._waiting += [file for file in left if file not in self._waiting]
        while True:
            await self._send_until_empty()
            await self._has_new.wait()

    async def _send_until_empty(self) -> None:
        """Sends the waiting receipts, and tries again until none waits. Meanwhile the status shows a failure."""
        context = self._context
        delay_s = FIRST_DELAY_S
        while self._waiting:
            await context.clock.sleep(FIRST_DELAY_S)
            if failure := await self._send_all():
                await context.problems.report(_PROBLEM_KEY, "degraded", "cannot send its receipts", failure)
                delay_s = min(delay_s * 3, MAX_RETRY_DELAY_S)
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._has_new.wait(), delay_s)
        self._has_new.clear()
        if _PROBLEM_KEY in await context.problems.list_keys():
            await context.problems.end(_PROBLEM_KEY)

    async def _send_all(self) -> str:
        """Tries each receipt once. Returns the reason of the last failure, or ""."""
        failure = ""
        self._has_new.clear()
        async with Client(read_settings(self._options.http_options, self._context)) as client:
            for file in list(self._waiting):
                try:
                    await self._send(client, file)
                except DeliveryError as error:
                    failure = describe(error)
                else:
                    self._waiting.remove(file)
        return failure

    async def _send(self, client: Client, file: Path) -> None:
        """Sends one receipt, and removes its file. Raises DeliveryError."""
        context = self._context
        try:
            waiting = msgspec.msgpack.decode(await context.thread(file.read_bytes), type=WaitingReceipt)
        except FileNotFoundError:  # another worker has sent it
            return
        if context.clock.now() > waiting.created + LIFETIME_S:
            context.logger("as2").error("%s gives up a receipt that the partner has not taken for a week", context.name)
        else:
            response = await client.send("POST", waiting.url, waiting.headers, waiting.body, seconds=TIMEOUT_S)
            outcome = classify_response(response)
            if outcome != "delivered":
                raise delivery_error(response, outcome, context.clock.now())
        await context.thread(lambda: file.unlink(missing_ok=True))
