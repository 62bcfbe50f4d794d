"""A partner on the loopback, which plays the other side for `esb plugin check`."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from esb_plugins.adapters.as2 import layers, mdn
from esb_plugins.adapters.as2.keyring import Identity, Keyring
from esb_plugins.adapters.as2.mime import Entity
from esb_plugins.adapters.http.client import Client
from esb_plugins.adapters.http.serving.request import lowercase_headers

from esb import MaybeSent, Script, SourcePeer, Unavailable, Verdict

LOOPBACK: Final = "127.0.0.1"
MAX_BYTES: Final = 100_000_000
CONNECT_ATTEMPTS: Final = 200
CONNECT_INTERVAL_S: Final = 0.025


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
    """Writes the secret of the bus. Returns the keyring of the partner, and the option with its certificate."""
    bus = make_identity("MILL")
    partner = make_identity("BOLT")
    (folder / "secrets").mkdir(exist_ok=True)
    (folder / "secrets" / "as2").write_bytes(to_pem(bus))
    certificate = partner.certificate.public_bytes(Encoding.PEM).decode()
    return Keyring([partner], [bus.certificate]), {"certificate": certificate}


async def _play(script: Script, keyring: Keyring, request: web.BaseRequest) -> web.Response:
    """Answers one message as the next move of the script says."""
    headers = lowercase_headers(request)
    opened = layers.open_layers(Entity(headers, await request.content.read()), keyring, MAX_BYTES)
    move = script.receive(opened.document.decode())
    if move == "close" and request.transport is not None:
        request.transport.abort()
    elif move in ("silence", "late"):
        await (script.overdue if move == "late" else asyncio.Event()).wait()
    if move == "later":
        return web.Response(status=503)
    if move == "other":
        headers["message-id"] = "<other@example.org>"
    report = mdn.write_report(
        "BOLT", headers, mdn.NOT_PROCESSED if move == "no" else mdn.PROCESSED, move, opened.signed
    )
    receipt = layers.sign(report, keyring.ours[0]).to_entity()
    return web.Response(body=receipt.body, headers=receipt.headers)


@asynccontextmanager
async def target_peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    """Runs a partner that follows the script, and yields the options of a target that sends to it."""
    keyring, options = await asyncio.to_thread(_exchange_keys, script.folder)
    runner = web.ServerRunner(web.Server(partial(_play, script, keyring), access_log=None), shutdown_timeout=0.01)
    await runner.setup()
    try:
        await web.TCPSite(runner, LOOPBACK, 0).start()
        yield {**options, "as2": f"http://{LOOPBACK}:{runner.addresses[0][1]}/as2"}
    finally:
        await runner.cleanup()


@asynccontextmanager
async def source_peer(folder: Path) -> AsyncIterator[SourcePeer]:
    """Yields a partner that signs each message, and posts it to the source. A check can find it in the request."""
    keyring, options = await asyncio.to_thread(_exchange_keys, folder)
    with socket.create_server((LOOPBACK, 0)) as probe:
        address = f"{LOOPBACK}:{probe.getsockname()[1]}"
    answers: list[bytes] = []

    async def send(message: bytes) -> Verdict:
        document = Entity({"Content-Type": "application/json", "Content-Transfer-Encoding": "binary"}, message)
        entity = layers.sign(document, keyring.ours[0]).to_entity()
        names = {"AS2-From": "BOLT", "AS2-To": "MILL", "Disposition-Notification-To": "BOLT"}
        headers = {**entity.headers, **names, "Message-ID": f"<{sha256(message).hexdigest()}@example.org>"}
        async with Client() as http:
            for _ in range(CONNECT_ATTEMPTS):
                try:
                    response = await http.send("POST", f"http://{address}/as2", headers, entity.body)
                except Unavailable:  # the source is starting
                    await asyncio.sleep(CONNECT_INTERVAL_S)
                except MaybeSent:
                    break
                else:
                    answers.append(response.body)
                    if response.status != 200:
                        return "later" if response.status in (429, 503) else "no"
                    return "yes" if mdn.read_report(Entity(response.headers, response.body)).is_processed else "no"
        return "none"

    yield SourcePeer({**options, "encrypt": False}, send, sections={"bus": {"http": address}}, answers=answers)
