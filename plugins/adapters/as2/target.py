"""The target `as2`: sends a signed document, and takes only a verified receipt for its delivery."""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from hashlib import sha256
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
from esb_plugins.adapters.as2.mime import Entity, Unreadable, as_attachment, quote_name
from esb_plugins.adapters.as2.options import As2Target, check_target
from esb_plugins.adapters.as2.receipt_address import find_receipt_url
from esb_plugins.adapters.http.client import Client
from esb_plugins.adapters.http.client_settings import read_settings
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import classify_response, delivery_error
from esb_plugins.file_kit.new_names import check_name

from esb import Context, Delivery, DeliveryError, MaybeSent, Receipt, Rejected, Unauthorized

_BAD_GATEWAYS: Final = (502, 520)
MAX_RECEIPT_BYTES: Final = 1_000_000
RECEIPT_WAIT_S: Final = 3600.0
"""The time in which a late receipt must come, unless the target has `acknowledged_within`."""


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
            return await self._send_and_await(request, delivery, signed, keyring, started)
        response = await self._post(request, delivery, started)
        receipt, mdn = await context.thread(_open_receipt, response, keyring)
        await self._keep_receipt(delivery, receipt)
        await context.thread(_check_receipt, mdn, delivery, signed)
        return Receipt(note=f"the signed receipt for <{message_id}> says {mdn.disposition}")

    async def _send_and_await(
        self, request: Entity, delivery: Delivery, signed: Signed, keyring: Keyring, started: float
    ) -> Receipt:
        """Sends a document, and records the wait for its late receipt. Raises DeliveryError.

        A late refusal finds its delivery ended. So a partner that refuses every document is asked for the receipt in
        the response, which lets the next deliveries wait.
        """
        context = self._context
        options = self._options
        message_id = message_id_of(delivery)
        refusing = await late_receipts.refusing_partners(context)
        asks_at_once = (options.us, options.them) in refusing
        if not asks_at_once:
            request = Entity({**request.headers, "Receipt-Delivery-Option": self._receipt_url}, request.body)
        awaited = await context.thread(late_receipts.list_awaited, options, message_id, signed, delivery.maybe_sent)
        async with context.awaiting(delivery, awaited, RECEIPT_WAIT_S):
            response = await self._post(request, delivery, started)
            early = await context.thread(_open_early_receipt, response, keyring, delivery)
        if asks_at_once:
            refusing.discard((options.us, options.them))
        if early is not None:
            receipt, mdn = early
            with suppress(DeliveryError):  # the wait becomes overdue, but an error would send the document again
                await self._keep_receipt(delivery, receipt)
                await late_receipts.record_receipt(options, mdn, context)
                return Receipt(note=f"the signed receipt for <{mdn.message_id}> says {mdn.disposition}")
        return Receipt(note=f"{response.status}, <{message_id}> waits for its receipt")

    def _sign(self, delivery: Delivery, body: bytes, keyring: Keyring) -> Signed:
        """Signs the document as binary, because products differ in how they hash the line ends of a text."""
        headers = {
            "Content-Type": delivery.media_type or "application/octet-stream",
            "Content-Transfer-Encoding": "binary",
            "Content-Disposition": as_attachment(_choose_name(delivery, body)),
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
        # A gateway may have passed the document on, so the partner may call the next attempt a duplicate.
        outcome = "unknown" if response.status in _BAD_GATEWAYS else classify_response(response)
        if outcome == "delivered":
            return response
        refusal = _read_unverified_refusal(response)
        if refusal is not None and refusal.advice:
            raise _to_error(refusal)
        raise delivery_error(response, outcome, context.clock.now())

    async def _keep_receipt(self, delivery: Delivery, receipt: Opened) -> None:
        await self._keep(delivery, "receipt", receipt.signed, {"AS2-From": quote_name(self._options.them)})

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


def _choose_name(delivery: Delivery, body: bytes) -> str:
    """Returns the file name of a document: the target's `name`, else that of the source's file, else the delivery's id.

    The parts of a file do not get its name, because a partner may keep only one document of each name. Raises Rejected
    for a `name` that no file can have.
    """
    if "name" in delivery.values:
        check_name(delivery.values["name"])
        return delivery.values["name"]
    if delivery.is_derived and delivery.headers.get("x-file-sha256") != sha256(body).hexdigest():
        return delivery.id
    received = delivery.headers.get("x-file-name", "")
    with suppress(Rejected):
        check_name(received)
        return received
    return delivery.id


def _open_receipt(response: Response, keyring: Keyring) -> tuple[Opened, Mdn]:
    """Verifies and reads the receipt in a response. Raises DeliveryError."""
    if not response.body.strip() or not response.is_complete:
        raise MaybeSent(f"answered {response.status} without a whole receipt", code="D803")
    try:
        opened = layers.open_layers(Entity(response.headers, response.body), keyring, MAX_RECEIPT_BYTES)
        return opened, read_report(opened.document)
    except Unreadable as error:
        refusal = _read_unverified_refusal(response)
        if refusal is not None:
            raise _to_error(refusal) from error
        raise MaybeSent(f"the response is no verified receipt: {error}", code="D803", is_answered=True) from error


def _read_unverified_refusal(response: Response) -> Mdn | None:
    """Returns the refusal in a response, if it has one, whoever has signed it.

    A partner that does not know us cannot sign its refusal, and one with a new key signs with that key. Of such a
    signer only a verdict on the keys and settings counts.
    """
    entity = Entity(response.headers, response.body)
    is_signed = entity.media_type == "multipart/signed"
    try:
        parts = entity.parts() if is_signed else []
        mdn = read_report(Entity.parse(parts[0]) if parts else entity)
    except Unreadable:
        return None
    is_refusal = bool(mdn.advice) if is_signed else not (mdn.is_processed or mdn.is_duplicate)
    return mdn if is_refusal else None


def _open_early_receipt(response: Response, keyring: Keyring, delivery: Delivery) -> tuple[Opened, Mdn] | None:
    """Returns the verified receipt in a response that need not have one. Raises DeliveryError for a refusal."""
    try:
        receipt, mdn = _open_receipt(response, keyring)
    except MaybeSent:
        return None
    if mdn.refuses(is_repeat=delivery.maybe_sent):
        raise _to_error(mdn)
    return (receipt, mdn) if mdn.message_id == message_id_of(delivery) else None


def _check_receipt(mdn: Mdn, delivery: Delivery, signed: Signed) -> None:
    """Raises DeliveryError unless a verified receipt says that the partner has this document."""
    if mdn.message_id != message_id_of(delivery):
        raise MaybeSent("the receipt is for another message", code="D803")
    if mdn.refuses(is_repeat=delivery.maybe_sent):
        raise _to_error(mdn)
    if mdn.needs_mic and (mdn.digest not in HASHES or mdn.mic != compute_mic(signed, mdn.digest)):
        raise MaybeSent(late_receipts.WRONG_MIC, code="D803", is_answered=True)


def _to_error(refusal: Mdn) -> DeliveryError:
    """Returns the error for a refusal. One that concerns every document makes the deliveries wait."""
    kind = Unauthorized if refusal.advice else Rejected
    return kind(refusal.summary, evidence=refusal.text[:4096], code="D804").quoting(refusal.text, is_cause=False)


@asynccontextmanager
async def open_target(options: As2Target, context: Context) -> AsyncIterator[As2Sender]:
    check_target(options)
    await context.thread(read_keyring, options, context)
    async with Client(read_settings(options.http_options, context)) as client:
        yield As2Sender(options, context, client, find_receipt_url(options, context))
