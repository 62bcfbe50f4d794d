"""Signs, encrypts and compresses in the Cryptographic Message Syntax (RFC 5652, RFC 3274), and undoes each.

All cryptography is that of `cryptography`. Its module pkcs7 cannot verify, and reads no BER. So asn1crypto reads the
structures, and the primitives get their values.
"""

import hashlib
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, cast

from asn1crypto import cms
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.decrepit.ciphers.algorithms import TripleDES
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.padding import PKCS7
from cryptography.hazmat.primitives.serialization import Encoding, pkcs7
from esb_plugins.adapters.as2 import ber
from esb_plugins.adapters.as2.keyring import Identity, Keyring
from esb_plugins.adapters.as2.mime import TooLarge, Unreadable

HASHES: Final[frozendict[str, hashes.HashAlgorithm]] = frozendict(
    sha1=hashes.SHA1(),
    sha224=hashes.SHA224(),
    sha256=hashes.SHA256(),
    sha384=hashes.SHA384(),
    sha512=hashes.SHA512(),
)
_AES: Final = ("aes128_cbc", "aes192_cbc", "aes256_cbc")
_REFUSED_TYPES: Final = frozendict(
    authenticated_enveloped_data="AES-GCM is not supported. The partner must encrypt with AES in CBC mode",
    signed_data="opaque signatures are not supported. The partner must sign as multipart/signed",
)
_SET_TAG: Final = b"\x31"
_BINARY: Final = pkcs7.PKCS7Options.Binary


@contextmanager
def _reading() -> Iterator[None]:
    """Turns each error that the libraries raise in the block for damaged input into Unreadable."""
    try:
        yield
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError, UnsupportedAlgorithm) as error:
        raise Unreadable("the CMS structure is damaged") from error


def _load(encoded: bytes) -> Any:
    ber.check_size(encoded)
    return cms.ContentInfo.load(encoded)


def _octets(value: Any) -> bytes:
    """Returns the bytes of an octet string, which may be cut into chunks."""
    return b"".join(ber.iter_values(value.contents)) if value.method else bytes(value.contents)


def sign(content: bytes, identity: Identity) -> bytes:
    """Returns a detached signature with SHA-256."""
    builder = pkcs7.PKCS7SignatureBuilder().set_data(content)
    builder = builder.add_signer(identity.certificate, identity.key, hashes.SHA256())
    return builder.sign(Encoding.DER, [_BINARY, pkcs7.PKCS7Options.DetachedSignature])


def verify(content: bytes, signature: bytes, keyring: Keyring) -> str:
    """Checks a detached signature, and returns the name of its digest. Raises Unreadable.

    Only the agreed certificates count, never one that the signature brings.
    """
    with _reading():
        signer = _load(signature)["content"]["signer_infos"][0]
        digest: str = signer["digest_algorithm"]["algorithm"].native
        if digest not in HASHES:
            raise Unreadable(f"the digest {digest:.40} is not supported")
        if digest == "sha1" and not keyring.is_legacy:
            raise Unreadable("the signature has SHA-1, which needs legacy = true")
        signed = _signed_bytes(signer, content, digest)
        for certificate in keyring.theirs:
            key = cast(rsa.RSAPublicKey, certificate.public_key())
            with suppress(InvalidSignature):
                key.verify(signer["signature"].native, signed, _signature_padding(signer, digest), HASHES[digest])
                return digest
    raise Unreadable("the signature is not that of the partner's certificate")


def _signed_bytes(signer: Any, content: bytes, digest: str) -> bytes:
    """Returns the bytes that the key has signed: the attributes with the digest of the content, or else the content."""
    attributes = signer["signed_attrs"]
    if not attributes:
        return content
    stated = [item["values"].native for item in attributes if item["type"].native == "message_digest"]
    if stated != [[hashlib.new(digest, content).digest()]]:
        raise Unreadable("the content has changed since it was signed")
    return _SET_TAG + bytes(attributes.dump()[1:])


def _signature_padding(signer: Any, digest: str) -> padding.AsymmetricPadding:
    if signer["signature_algorithm"]["algorithm"].native == "rsassa_pss":
        return padding.PSS(padding.MGF1(HASHES[digest]), padding.PSS.AUTO)
    return padding.PKCS1v15()


def encrypt(content: bytes, certificate: x509.Certificate) -> bytes:
    """Encrypts the content with AES-256 for the owner of the certificate."""
    builder = pkcs7.PKCS7EnvelopeBuilder().set_data(content).add_recipient(certificate)
    return builder.set_content_encryption_algorithm(algorithms.AES256).encrypt(Encoding.DER, [_BINARY])


def compress(content: bytes) -> bytes:
    compressed = {
        "version": "v0",
        "compression_algorithm": {"algorithm": "zlib"},
        "encap_content_info": {"content_type": "data", "content": zlib.compress(content)},
    }
    return bytes(cms.ContentInfo({"content_type": "compressed_data", "content": compressed}).dump())


def open_layer(encoded: bytes, keyring: Keyring, max_bytes: int) -> tuple[bytes, bool]:
    """Decrypts or decompresses. Returns the content, and whether it was encrypted. Raises Unreadable.

    The structure says which it is, because the parameter smime-type is often missing.
    """
    with _reading():
        structure = _load(encoded)
        kind = structure["content_type"].native
        if kind == "enveloped_data":
            return _decrypt(structure["content"], keyring), True
        if kind == "compressed_data":
            return _decompress(structure["content"], max_bytes), False
    raise Unreadable(_REFUSED_TYPES.get(kind, "the CMS structure is neither encrypted nor compressed"))


def _decrypt(envelope: Any, keyring: Keyring) -> bytes:
    encrypted = envelope["encrypted_content_info"]
    method = encrypted["content_encryption_algorithm"]
    name = method["algorithm"].native
    if name == "tripledes_3key" and not keyring.is_legacy:
        raise Unreadable("the message is encrypted with 3DES, which needs legacy = true")
    if name not in (*_AES, "tripledes_3key"):
        raise Unreadable(f"the cipher {name:.40} is not supported. The partner must encrypt with AES in CBC mode")
    key = _decrypt_key(envelope, keyring)
    algorithm = algorithms.AES(key) if name in _AES else TripleDES(key)
    decryptor = Cipher(algorithm, modes.CBC(method.encryption_iv)).decryptor()
    unpadder = PKCS7(algorithm.block_size).unpadder()
    padded = decryptor.update(_octets(encrypted["encrypted_content"])) + decryptor.finalize()
    return unpadder.update(padded) + unpadder.finalize()


def _decrypt_key(envelope: Any, keyring: Keyring) -> bytes:
    """Returns the key of the content, from the entry for one of our certificates."""
    recipients = [item.chosen for item in envelope["recipient_infos"] if item.name == "ktri"]
    for recipient in recipients:
        for identity in keyring.ours:
            if _is_named(recipient["rid"], identity.certificate):
                wrapping = _key_padding(recipient["key_encryption_algorithm"])
                return identity.key.decrypt(recipient["encrypted_key"].native, wrapping)
    raise Unreadable("the message is encrypted for another certificate than ours")


def _is_named(identifier: Any, certificate: x509.Certificate) -> bool:
    if identifier.name == "issuer_and_serial_number":
        return bool(identifier.chosen["serial_number"].native == certificate.serial_number)
    own = [item.value.digest for item in certificate.extensions if isinstance(item.value, x509.SubjectKeyIdentifier)]
    return identifier.chosen.native in own


def _key_padding(method: Any) -> padding.AsymmetricPadding:
    if method["algorithm"].native != "rsaes_oaep":
        return padding.PKCS1v15()
    parameters = method["parameters"].native
    mask = padding.MGF1(HASHES[parameters["mask_gen_algorithm"]["parameters"]["algorithm"]])
    return padding.OAEP(mask, HASHES[parameters["hash_algorithm"]["algorithm"]], label=None)


def _decompress(compressed: Any, max_bytes: int) -> bytes:
    decompressor = zlib.decompressobj()
    try:
        content = decompressor.decompress(_octets(compressed["encap_content_info"]["content"]), max_bytes + 1)
    except zlib.error as error:
        raise Unreadable("the compressed content is damaged") from error
    if len(content) > max_bytes:
        raise TooLarge
    if not decompressor.eof:
        raise Unreadable("the compressed content is cut off")
    return content
