"""The target `as2`: sends a signed document, and takes only a verified receipt for its delivery."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from esb_plugins.adapters.as2 import late_receipts, layers
from esb_plugins.adapters.as2.cms import HASHES
from esb_plugins.adapters.as2.keyring import Keyring, read_keyring
from esb_plugins.adapters.as2.layers import Opened, Signed
from esb_plugins.adapters.as2.mdn import (
    WANTED_SIGNATURE,
    Mdn,
    address_headers,
    compute_mic,
    read_report,
)
from esb_plugins.adapters.as2.mime import Entity, Unreadable, quote_name
from esb_plugins.adapters.as2.options import As2Target, check_target
from esb_plugins.adapters.as2.receipt_address import find_receipt_url
from esb_plugins.adapters.http.client import Client
from esb_plugins.adapters.http.client_settings import read_settings
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import classify_response, delivery_error

from esb import Context, Delivery, DeliveryError, MaybeSent, Receipt, Rejected, Unauthorized

MAX_RECEIPT_BYTES: Final = 1_000_000
RECEIPT_WAIT_S: Final = 3600.0
"""The time in which a late receipt must come, unless the target has `acknowledged_within`."""
_SECURITY_ERRORS: Final = re.compile(
    r"authentication-failed|decryption-failed|insufficient-message-security", re.IGNORECASE
)
"""These verdicts concern the keys and settings, and so each document."""


class As2Sender:
    """Sends documents to one partner. `receipt_url` is where the partner sends its receipts; "" for the response."""

    def __init__(self, options: As2Target, context: Context, client: Client, receipt_url: str) -> None:
        self._options = options
        self._context = context
        self._client = client
        self._receipt_url = receipt_url

    async def deliver(self, delivery: Delivery) -> Receipt:
        context = self._context
        options = self._options
        started = context.clock.now()
        message_id = message_id_of(delivery)
        headers = address_headers(options, message_id, started)
        with delivery.exchange.before_sending():
            keyring = await context.thread(read_keyring, options, context)
            signed = await context.thread(self._sign, delivery, await delivery.body(), keyring)
            await self._keep(delivery, "message", signed, headers)
            request = await context.thread(self._build_request, signed, keyring, headers)
        if self._receipt_url:
            awaited = await context.thread(late_receipts.list_awaited, options, message_id, signed)
            async with context.awaiting(delivery, awaited, RECEIPT_WAIT_S):
                response = await self._post(request, delivery, started)
                await context.thread(_check_early_refusal, response, keyring)
            return Receipt(note=f"{response.status}, <{message_id}> waits for its receipt")
        response = await self._post(request, delivery, started)
        receipt, mdn = await context.thread(_open_receipt, response, keyring)
        await self._keep(delivery, "receipt", receipt.signed, {"AS2-From": quote_name(options.them)})
        await context.thread(_check_receipt, mdn, message_id, signed)
        return Receipt(note=f"the signed receipt for <{message_id}> says {mdn.disposition}")

    def _sign(self, delivery: Delivery, body: bytes, keyring: Keyring) -> Signed:
        """Signs the document as binary, because products differ in how they hash the line ends of a text."""
        headers = {
            "Content-Type": delivery.media_type or "application/octet-stream",
            "Content-Transfer-Encoding": "binary",
            "Content-Disposition": f"attachment; filename={quote_name(delivery.id)}",
        }
        document = Entity(headers, body)
        return layers.sign(layers.compress(document) if self._options.compress else document, keyring.ours[0])

    def _build_request(self, signed: Signed, keyring: Keyring, addresses: dict[str, str]) -> Entity:
        entity = signed.to_entity()
        if self._options.encrypt:
            entity = layers.encrypt(entity, keyring)
        headers = {
            **addresses,
            "Subject": f"AS2 message from {self._options.us}",
            "Content-Type": entity.header("content-type"),
            "Disposition-Notification-To": addresses["AS2-From"],
            "Disposition-Notification-Options": WANTED_SIGNATURE,
        }
        if self._receipt_url:
            headers["Receipt-Delivery-Option"] = self._receipt_url
        return Entity(headers, entity.body)

    async def _post(self, request: Entity, delivery: Delivery, started: float) -> Response:
        """Sends the request, and returns a response with a status of success. Raises DeliveryError."""
        context = self._context
        url = self._options.as2
        login = {} if context.auth is None else await context.auth.headers()
        headers = {**request.headers, **login}
        delivery.exchange.request(f"POST {url}", headers, logins=list(login))
        # The client must give up before the bus does, to say whether the request was sent.
        seconds = context.timeout * 0.95 - (context.clock.now() - started)
        response = await self._client.send("POST", url, headers, request.body, seconds=seconds, limit=MAX_RECEIPT_BYTES)
        delivery.exchange.response(response.status, response.body)
        outcome = classify_response(response)
        if outcome != "delivered":
            raise delivery_error(response, outcome, context.clock.now())
        return response

    async def _keep(self, delivery: Delivery, kind: str, signed: Signed, headers: dict[str, str]) -> None:
        evidence = await self._context.thread(signed.to_evidence, headers)
        name = f"{kind}-{delivery.id}"
        await self._context.keep_evidence(delivery, name, evidence, of=signed.content)


def message_id_of(delivery: Delivery) -> str:
    """Returns the Message-ID, which is the same on each attempt, and begins with the id of the message.

    It has the time too, because a message gets the id of an earlier one when their `once` key has expired.
    """
    rest = re.sub(r"[^\w.-]", "-", delivery.id.removeprefix(f"{delivery.message_id}."), flags=re.ASCII)
    return f"{delivery.message_id}.{rest}.{int(delivery.created)}@esb"


def _open_receipt(response: Response, keyring: Keyring) -> tuple[Opened, Mdn]:
    """Verifies and reads the receipt in a response. Raises DeliveryError."""
    entity = Entity(response.headers, response.body)
    if not response.body.strip() or not response.is_complete:
        raise MaybeSent(f"answered {response.status} without a whole receipt", code="D803")
    try:
        opened = layers.open_layers(entity, keyring, MAX_RECEIPT_BYTES)
        return opened, read_report(opened.document)
    except Unreadable as error:
        with suppress(Unreadable):  # a partner that does not know us cannot sign its refusal
            unsigned = read_report(entity)
            if not unsigned.is_processed:
                raise _refusal(unsigned) from error
        raise MaybeSent(f"the response is no verified receipt: {error}", code="D803", is_answered=True) from error


def _check_early_refusal(response: Response, keyring: Keyring) -> None:
    """Raises DeliveryError for a refusal in the response, after which no late receipt will come."""
    with suppress(MaybeSent):  # the response usually has no receipt
        _, mdn = _open_receipt(response, keyring)
        if not mdn.is_processed:
            raise _refusal(mdn)


def _check_receipt(mdn: Mdn, message_id: str, signed: Signed) -> None:
    """Raises DeliveryError unless a verified receipt says that the partner has these bytes."""
    if mdn.message_id != message_id:
        raise MaybeSent("the receipt is for another message", code="D803")
    if not mdn.is_processed:
        raise _refusal(mdn)
    if mdn.digest not in HASHES or mdn.mic != compute_mic(signed, mdn.digest):
        raise MaybeSent(late_receipts.WRONG_MIC, code="D803", is_answered=True)


def _refusal(mdn: Mdn) -> DeliveryError:
    error = Unauthorized if _SECURITY_ERRORS.search(mdn.disposition) else Rejected
    return error(f"the receipt says {mdn.disposition:.100}", evidence=mdn.text[:4096], code="D804")


@asynccontextmanager
async def open_target(options: As2Target, context: Context) -> AsyncIterator[As2Sender]:
    check_target(options)
    await context.thread(read_keyring, options, context)
    async with Client(read_settings(options.http_options, context)) as client:
        yield As2Sender(options, context, client, find_receipt_url(options, context))
