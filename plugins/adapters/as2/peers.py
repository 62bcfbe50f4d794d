"""A partner on the loopback, which plays the other side for `esb plugin check`."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from esb_plugins.adapters.as2 import layers, mdn
from esb_plugins.adapters.as2.keyring import Identity, Keyring
from esb_plugins.adapters.as2.mime import Entity
from esb_plugins.adapters.http.peers import http_message, posting_peer, read_http_message
from esb_plugins.adapters.peer_moves import next_move

from esb import Move, Script, SourcePeer, Verdict, serve_streams

MAX_BYTES: Final = 100_000_000


@cache
def make_identity(name: str) -> Identity:
    """Makes a key with a certificate that it has signed itself."""
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(
        issuer_name=subject,
        subject_name=subject,
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=now - timedelta(days=1),
        not_valid_after=now + timedelta(days=365),
    )
    return Identity(builder.sign(key, hashes.SHA256()), key)


def to_pem(identity: Identity) -> bytes:
    """Returns a key and its certificate, as the secret of the option `key` has them."""
    key = identity.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return key + identity.certificate.public_bytes(Encoding.PEM)


def _exchange_keys(folder: Path) -> tuple[Keyring, dict[str, str]]:
    """Makes keys for the bus and for the partner, and writes the secret of the bus.

    Returns the keyring of the partner, and the option with its certificate.
    """
    bus = make_identity("MILL")
    partner = make_identity("BOLT")
    (folder / "secrets").mkdir(exist_ok=True)
    (folder / "secrets" / "as2").write_bytes(to_pem(bus))
    certificate = partner.certificate.public_bytes(Encoding.PEM).decode()
    return Keyring([partner], [bus.certificate]), {"certificate": certificate}


def _to_entity(http: bytes) -> Entity:
    """Returns the headers and the body of a request or a response."""
    return Entity.parse(http.partition(b"\r\n")[2])


def _write_response(move: Move, headers: Mapping[str, str], signed: layers.Signed, identity: Identity) -> bytes:
    if move == "later":
        return http_message(b"HTTP/1.1 503 Later")
    if move == "other":
        headers = {**headers, "message-id": "<other@example.org>"}
    report = mdn.write_report("BOLT", headers, mdn.NOT_PROCESSED if move == "no" else mdn.PROCESSED, move, signed)
    receipt = layers.sign(report, identity).to_entity()
    return http_message(b"HTTP/1.1 200 OK", receipt.body, receipt.headers)


@asynccontextmanager
async def target_peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    """Runs a partner that follows the script, and yields the options of a target that sends to it."""
    keyring, options = await asyncio.to_thread(_exchange_keys, script.folder)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            request = _to_entity(b"".join(await read_http_message(reader)))
            opened = layers.open_layers(request, keyring, MAX_BYTES)
            move = await next_move(script, opened.document.decode())
            if move == "close":
                return
            if move != "silence":
                writer.write(_write_response(move, request.headers, opened.signed, keyring.ours[0]))

    async with serve_streams(serve) as address:
        yield {**options, "as2": f"http://{address}/as2"}


def _judge_receipt(status: int, response: bytes) -> Verdict:
    if status != 200:
        return "later" if status in (429, 503) else "no"
    return "yes" if mdn.read_report(_to_entity(response)).is_processed else "no"


@asynccontextmanager
async def source_peer(folder: Path) -> AsyncIterator[SourcePeer]:
    """Yields a partner that signs each message, and posts it to the source. A check can find it in the request."""
    keyring, options = await asyncio.to_thread(_exchange_keys, folder)

    def write_request(message: bytes) -> bytes:
        document = Entity({"Content-Type": "application/json", "Content-Transfer-Encoding": "binary"}, message)
        entity = layers.sign(document, keyring.ours[0]).to_entity()
        names = {"AS2-From": "BOLT", "AS2-To": "MILL", "Disposition-Notification-To": "BOLT"}
        headers = {**entity.headers, **names, "Message-ID": f"<{sha256(message).hexdigest()}@example.org>"}
        return http_message(b"POST /as2 HTTP/1.1", entity.body, headers)

    yield posting_peer({**options, "encrypt": False}, write_request, _judge_receipt)
