"""Puts the layers of S/MIME around a document, and takes them off in any order (RFC 4130, RFC 5402)."""

import re
from base64 import encodebytes
from collections.abc import Mapping
from typing import Final

from esb_plugins.adapters.as2 import cms
from esb_plugins.adapters.as2.keyring import Identity, Keyring
from esb_plugins.adapters.as2.mime import Entity, TooLarge, Unreadable, join_parts, with_crlf
from msgspec import Struct

MAX_LAYERS: Final = 3
"""Compressed, signed and encrypted."""
_CMS_TYPES: Final = ("application/pkcs7-mime", "application/x-pkcs7-mime")


class Signed(Struct, frozen=True):
    """The bytes that a signature covers, the detached signature, and the name of its digest."""

    content: bytes
    signature: bytes
    digest: str = "sha256"

    def to_entity(self) -> Entity:
        headers = {"Content-Type": "application/pkcs7-signature; name=smime.p7s", "Content-Transfer-Encoding": "base64"}
        signature = Entity(headers, with_crlf(encodebytes(self.signature)))
        content_type = f'multipart/signed; protocol="application/pkcs7-signature"; micalg={spell_digest(self.digest)}'
        return join_parts(content_type, [self.content, signature.to_bytes()])

    def to_evidence(self, headers: Mapping[str, str]) -> bytes:
        """Returns a file that `openssl cms -verify` checks. It begins with these headers."""
        entity = self.to_entity()
        return Entity({**headers, "MIME-Version": "1.0", **entity.headers}, entity.body).to_bytes()


class Opened(Struct, frozen=True):
    """A document without its layers, and its verified signature."""

    document: Entity
    signed: Signed
    was_encrypted: bool


def spell_digest(name: str) -> str:
    """Returns the name of a digest as RFC 5751 writes it: `sha-256`."""
    return name.replace("sha", "sha-")


def read_digest(spelling: str) -> str:
    """Returns the name of a digest, from any of the spellings that products use: `SHA-256`, `sha256`, `rsa-sha1`."""
    return re.sub(r"[-_\s\"]|rsa", "", spelling.lower()).replace("sha2256", "sha256")


def sign(document: Entity, identity: Identity) -> Signed:
    content = document.to_bytes()
    return Signed(content, cms.sign(content, identity))


def compress(document: Entity) -> Entity:
    return _cms_entity("compressed-data; name=smime.p7z", cms.compress(document.to_bytes()))


def encrypt(document: Entity, keyring: Keyring) -> Entity:
    return _cms_entity("enveloped-data; name=smime.p7m", cms.encrypt(document.to_bytes(), keyring.theirs[0]))


def _cms_entity(kind: str, body: bytes) -> Entity:
    headers = {"Content-Type": f"application/pkcs7-mime; smime-type={kind}", "Content-Transfer-Encoding": "binary"}
    return Entity(headers, body)


def open_layers(entity: Entity, keyring: Keyring, max_bytes: int) -> Opened:
    """Takes the layers of S/MIME off a document, and verifies its signature.

    Raises Unreadable, also if the partner has not signed, and TooLarge only if it has. What is within the signature is
    only decompressed or decrypted: a further signature belongs to the document.
    """
    signed = None
    was_encrypted = False
    for _ in range(MAX_LAYERS):
        if entity.media_type == "multipart/signed" and signed is None:
            entity, signed = _open_signature(entity, keyring)
        elif entity.media_type in _CMS_TYPES:
            try:
                content, is_encrypted = cms.open_layer(entity.decode(), keyring, max_bytes)
            except TooLarge as error:
                if signed is None:
                    raise Unreadable(str(error)) from error
                raise
            was_encrypted = was_encrypted or is_encrypted
            entity = Entity.parse(content)
    if signed is None:
        raise Unreadable("it is not signed")
    if entity.media_type in _CMS_TYPES:
        raise Unreadable(f"it has more than {MAX_LAYERS} layers")
    return Opened(entity, signed, was_encrypted)


def _open_signature(entity: Entity, keyring: Keyring) -> tuple[Entity, Signed]:
    """Verifies a multipart/signed, and returns its content.

    The signature of a text may cover its form with CR LF. The content keeps the line ends with which it came.
    """
    parts = entity.parts()
    if len(parts) != 2:
        raise Unreadable("a signed message must have two parts")
    content = parts[0]
    document = Entity.parse(content)
    signature = Entity.parse(parts[1]).decode()
    try:
        digest = cms.verify(content, signature, keyring)
    except Unreadable:
        if document.transfer_encoding == "binary":
            raise
        content = with_crlf(content)
        digest = cms.verify(content, signature, keyring)
    return document, Signed(content, signature, digest)
