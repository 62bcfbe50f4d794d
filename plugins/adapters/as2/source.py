"""The source `as2`: verifies a partner's document, stores it, and only then gives the receipt."""

import asyncio
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, nullcontext
from hashlib import sha256
from typing import Final

from aiohttp import web
from esb_plugins.adapters.as2 import layers, mdn
from esb_plugins.adapters.as2.endpoint import Endpoint, add_partner
from esb_plugins.adapters.as2.keyring import Keyring, read_keyring
from esb_plugins.adapters.as2.late_receipts import record_receipt
from esb_plugins.adapters.as2.layers import Opened, Signed
from esb_plugins.adapters.as2.mime import Entity, TooLarge, Unreadable
from esb_plugins.adapters.as2.options import As2Source, check_source
from esb_plugins.adapters.as2.receipt_queue import ReceiptQueue, check_receipt_url
from esb_plugins.adapters.http.serving.body import BodyLimits, read_whole_body
from esb_plugins.adapters.http.serving.login import Login, credentials_of
from esb_plugins.adapters.http.serving.problems import RequestRefused, build_response
from esb_plugins.adapters.http.serving.request import check_transfer_coding
from esb_plugins.adapters.http.serving.route_handler import (
    connection_of,
    keep_listening,
    send_continue,
    start_listener,
)
from esb_plugins.adapters.mail.headers import decode_valid_words

from esb import (
    Accept,
    Busy,
    Context,
    Credentials,
    DeliveryError,
    Incoming,
    OptionError,
    Problem,
    SecretMissing,
    one_line,
)

ROOM_FOR_LAYERS_BYTES: Final = 65_536
"""The signature and the headers around a document of `max_body` bytes."""
LARGE_BODY_BYTES: Final = 1_000_000
"""Larger messages of one partner are opened one after the other, because each takes ten times its size in memory."""
_MESSAGE_ID: Final = re.compile(r"[ -~]{1,998}")
_ADDRESSES: Final = ("AS2-From", "AS2-To", "Message-ID")
_UNVERIFIED: Final = "The message cannot be decrypted, or does not have your signature."
"""The words for each failure before the signature is verified. Different ones would help to break the encryption."""


class As2Receiver:
    """Receives the documents of one partner, and its late receipts."""

    def __init__(self, options: As2Source, context: Context, endpoint: Endpoint) -> None:
        self._options = options
        self._context = context
        self._endpoint = endpoint
        self._login = Login(context, ())
        self._queue = ReceiptQueue(options, context)
        self._lacks_keys = False
        self._partner_origin: tuple[str, str] | None = None
        """Where the partner's last document or receipt came from."""
        self._large_body_lock = asyncio.Lock()
        size = int(options.max_body) + ROOM_FOR_LAYERS_BYTES
        self._limits = BodyLimits(size, float(endpoint.listener.settings.body_timeout))

    async def run(self, accept: Accept, /) -> None:
        """Serves until cancelled."""
        names = (self._options.them, self._options.us)
        listener = self._endpoint.listener
        self._endpoint.partners[names] = lambda request, headers: self._receive(request, headers, accept)
        self._endpoint.logins[names] = self._login
        try:
            await start_listener(listener, self._context)
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._queue.run())
                await keep_listening(listener, self._context)
        finally:
            self._endpoint.partners[names] = None
            self._endpoint.logins.pop(names, None)

    async def _receive(self, request: web.BaseRequest, headers: Mapping[str, str], accept: Accept) -> web.Response:
        """Answers one request of the partner. Raises RequestRefused, and the errors of `accept`."""
        credentials = credentials_of(request, headers)
        await self._login.caller(credentials)
        try:
            self._check_headers(headers)
            send_continue(request, headers, self._limits.size)
            connection_of(request).current_request = request
            entity = Entity(headers, await read_whole_body(request, self._limits))
        except RequestRefused as refused:
            await self._report(credentials, Problem(refused.code, str(refused)))
            raise
        async with self._large_body_lock if len(entity.body) > LARGE_BODY_BYTES else nullcontext():
            return await self._answer(entity, credentials, accept)

    async def _report(self, credentials: Credentials, refusal: Problem, *, is_signed: bool = False) -> None:
        """Reports a refusal, which is the partner's by its signature or by its origin. Raises RequestRefused."""
        origin = credentials.public_origin
        is_partner = is_signed or (origin is not None and origin == self._partner_origin)
        await self._login.report(credentials.address, refusal, is_partner=is_partner)

    async def _answer(self, entity: Entity, credentials: Credentials, accept: Accept) -> web.Response:
        """Verifies a message or a receipt, stores it, and returns the response."""
        headers = entity.headers
        keyring = await self._read_keyring()
        opened = None
        try:
            opened = await self._context.thread(layers.open_layers, entity, keyring, self._limits.size)
            if opened.document.media_type == mdn.REPORT_TYPE:
                return await self._take_receipt(opened, credentials)
            body = await self._context.thread(self._read_document, opened)
        except Unreadable as error:
            # The partner signs a receipt for anybody who sends it a message, so only a document proves the sender.
            is_signed = opened is not None and opened.document.media_type != mdn.REPORT_TYPE
            refusal = Problem("A324", f"an AS2 message is refused: {error}")
            await self._report(credentials, refusal, is_signed=is_signed)
            return await self._refuse(headers, keyring, *self._describe_refusal(opened, error))
        self._partner_origin = credentials.public_origin
        [accepted] = await accept.many([self._incoming(body, opened.document, headers, credentials.address)])
        if isinstance(accepted, Exception):
            raise accepted
        await self._keep(accepted.id, "message", opened.signed, _addresses(headers))
        return await self._confirm(accepted.id, headers, keyring, opened.signed)

    def _describe_refusal(self, verified: Opened | None, error: Unreadable) -> tuple[str, str]:
        """Returns the disposition and the words for the sender. Only the partner learns the cause."""
        if isinstance(error, TooLarge):
            return mdn.NOT_PROCESSED, str(error)
        if verified is None:
            return mdn.NOT_AUTHENTIC, _UNVERIFIED
        lacks_encryption = self._options.encrypt and not verified.was_encrypted
        return mdn.NOT_ENCRYPTED if lacks_encryption else mdn.NOT_PROCESSED, str(error)

    def _check_headers(self, headers: Mapping[str, str]) -> None:
        check_transfer_coding(headers)
        if not _MESSAGE_ID.fullmatch(headers.get("message-id", "")):
            raise RequestRefused("A316", "an AS2 message needs a Message-ID of printable ASCII")
        if "receipt-delivery-option" in headers:
            check_receipt_url(headers["receipt-delivery-option"], self._options, self._context)

    async def _read_keyring(self) -> Keyring:
        """Returns the current keys. Raises Busy, so that the partner tries again."""
        try:
            keyring: Keyring = await self._context.thread(read_keyring, self._options, self._context)
        except (OptionError, SecretMissing) as error:
            self._lacks_keys = True
            self._context.health("down", f"the keys cannot be read: {error}", code=error.code)
            raise Busy("signatures cannot be checked now") from error
        if self._lacks_keys:
            self._lacks_keys = False
            self._context.health("up")
        return keyring

    def _read_document(self, opened: Opened) -> bytes:
        """Returns the document of a verified message. Raises Unreadable."""
        if self._options.encrypt and not opened.was_encrypted:
            raise Unreadable("it is not encrypted, and the source does not have encrypt = false")
        if opened.document.media_type == "multipart/related":
            raise Unreadable("several attachments in one message are not supported")
        body = opened.document.decode()
        if len(body) > self._options.max_body:
            raise TooLarge
        return body

    def _incoming(self, body: bytes, document: Entity, headers: Mapping[str, str], address: str) -> Incoming:
        """Converts a partner's document to the message for the bus.

        An invalid one is quarantined, because a receipt only says that it has arrived.
        """
        them = self._options.them
        message_id = mdn.bare_id(headers["message-id"])
        about = {
            "from": them,
            "to": self._options.us,
            "message_id": message_id,
            "name": document.file_name,
            "subject": decode_valid_words(headers.get("subject", "")),
            "peer": address,
        }
        media_type = document.header("content-type")
        passed_on = {"content-type": media_type}
        if about["name"]:
            passed_on |= {"x-file-name": about["name"], "x-file-sha256": sha256(body).hexdigest()}
        return Incoming(
            body=body,
            headers={name: value for name, value in passed_on.items() if value},
            about=about,
            once=f"{them}/{message_id}",
            media_type=media_type,
            can_reject=False,
        )

    async def _confirm(self, uid: str, headers: Mapping[str, str], keyring: Keyring, signed: Signed) -> web.Response:
        """Gives the receipt for a stored document, in the way that the partner has asked for."""
        if "disposition-notification-to" not in headers:
            return web.Response()
        report = mdn.write_report(self._options.us, headers, mdn.PROCESSED, "The document is stored.", signed)
        signed_report = await self._context.thread(layers.sign, report, keyring.ours[0])
        receipt = self._address(signed_report, report, headers)
        await self._keep(uid, "receipt", signed_report, _addresses(receipt.headers), of=signed.content)
        if "receipt-delivery-option" not in headers:
            return _to_response(200, receipt)
        await self._queue.add(headers["receipt-delivery-option"], receipt)
        return web.Response()

    async def _refuse(self, headers: Mapping[str, str], keyring: Keyring, disposition: str, text: str) -> web.Response:
        """Answers with a receipt of the error. Nothing is stored.

        A partner that reads no receipt from the response gets an error status. A later receipt is never sent for a
        refusal, because anybody could ask for one.
        """
        report = mdn.write_report(self._options.us, headers, disposition, text, signed=None)
        signed_report = await self._context.thread(layers.sign, report, keyring.ours[0])
        reads_response = "disposition-notification-to" in headers and "receipt-delivery-option" not in headers
        status = 400 if disposition == mdn.NOT_PROCESSED else 403  # 403 would stop the partner's other documents too
        return _to_response(200 if reads_response else status, self._address(signed_report, report, headers))

    def _address(self, signed: Signed, report: Entity, request: Mapping[str, str]) -> Entity:
        """Returns a receipt with its AS2 headers. It has its signature if the request asks for one."""
        wants_signature = "pkcs7-signature" in request.get("disposition-notification-options", "").lower()
        entity = signed.to_entity() if wants_signature else report
        addresses = mdn.address_headers(self._options, mdn.new_receipt_id(), self._context.clock.now())
        return Entity({**addresses, "Subject": "AS2 receipt", **entity.headers}, entity.body)

    async def _take_receipt(self, opened: Opened, credentials: Credentials) -> web.Response:
        """Records the partner's late receipt for a document that a target has sent.

        Raises Unreadable, RequestRefused and Busy.
        """
        receipt = mdn.read_report(opened.document)
        try:
            is_known = await record_receipt(self._options, receipt, self._context)
        except DeliveryError as error:
            raise Busy("receipts cannot be recorded now") from error
        if not is_known:
            refusal = "the receipt is for no message that waits for one"
            await self._report(credentials, Problem("A316", f"{refusal}: {one_line(receipt.message_id, 200)}"))
            raise RequestRefused("A316", refusal)
        self._partner_origin = credentials.public_origin
        uid = receipt.message_id.partition(".")[0]
        name = f"receipt-{receipt.message_id.rpartition('.')[0]}"
        await self._keep(uid, name, opened.signed, _addresses(credentials.headers))
        return web.Response()

    async def _keep(self, uid: str, name: str, signed: Signed, headers: dict[str, str], of: bytes = b"") -> None:
        """Stores evidence. Raises Busy, so that the partner sends again."""
        evidence = await self._context.thread(signed.to_evidence, headers)
        try:
            await self._context.keep_evidence(uid, name, evidence, of=of or signed.content)
        except DeliveryError as error:
            raise Busy("the evidence cannot be stored now") from error


def _addresses(headers: Mapping[str, str]) -> dict[str, str]:
    entity = Entity(headers, b"")
    return {name: entity.header(name.lower()) for name in _ADDRESSES}


def _to_response(status: int, receipt: Entity) -> web.Response:
    others = {name: value for name, value in receipt.headers.items() if name != "Content-Type"}
    return build_response(status, receipt.body, receipt.headers["Content-Type"], others)


@asynccontextmanager
async def open_source(options: As2Source, context: Context) -> AsyncIterator[As2Receiver]:
    check_source(options)
    endpoint = await add_partner(options, context)
    await context.thread(read_keyring, options, context)
    yield As2Receiver(options, context, endpoint)
