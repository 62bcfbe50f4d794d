"""Reads our private keys and the partner's certificates."""

from base64 import b64decode
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from esb_plugins.adapters.as2.options import As2Options
from msgspec import Struct

from esb import Context, OptionError, Secret, SecretMissing, read_pem


class Identity(NamedTuple):
    """One of our private keys, with its certificate."""

    certificate: x509.Certificate
    key: rsa.RSAPrivateKey


class Keyring(Struct, frozen=True):
    """The keys for one partner. With `is_legacy` it may use SHA-1 and 3DES."""

    ours: list[Identity]
    theirs: list[x509.Certificate]
    is_legacy: bool = False


def read_keyring(options: As2Options, context: Context) -> Keyring:
    """Reads the current keys. Raises OptionError, and SecretMissing."""
    ours = [_read_identity(context.secret(reference)) for reference in options.keys]
    theirs = _read_certificates(options, context)
    _refuse_own_certificate(options, ours, theirs)
    return Keyring(ours, theirs, options.legacy)


def check_certificates(options: As2Options, context: Context) -> list[x509.Certificate]:
    """Returns the partner's certificates. Raises OptionError, also for one of ours if our keys can be read here."""
    theirs = _read_certificates(options, context)
    ours = []
    for reference in options.keys:
        with suppress(SecretMissing, OptionError):  # `esb check` also runs on machines without the secrets
            ours.append(_read_identity(context.secret(reference)))
    _refuse_own_certificate(options, ours, theirs)
    return theirs


def check_secret(secret: Secret, options: As2Options, context: Context) -> None:
    """Raises OptionError if one of our keys cannot be used."""
    if secret in options.keys:
        _read_identity(context.secret(secret))


def _refuse_own_certificate(options: As2Options, ours: list[Identity], theirs: list[x509.Certificate]) -> None:
    for place, certificate in zip(options.certificates, theirs, strict=True):
        if options.them != options.us and any(identity.certificate == certificate for identity in ours):
            hint = f"ask {options.them} for its own certificate, and name that one here"
            raise OptionError(place, "the partner's certificate is our own", hint)


@lru_cache(maxsize=16)  # checking a private key is slow, and all partners have the same
def _read_identity(secret: str) -> Identity:
    pem = read_pem(secret)
    hint = "put an RSA key without a password and its certificate into the secret, both as PEM"
    try:
        key = load_pem_private_key(pem.key.encode(), password=None)
        certificates = [x509.load_der_x509_certificate(block.der) for block in pem.certificates]
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise OptionError("key", "the secret lacks a readable key or certificate", hint) from error
    own = [item for item in certificates if item.public_key() == key.public_key()]
    if not own or not isinstance(key, rsa.RSAPrivateKey):
        raise OptionError("key", "the secret has no RSA key with its certificate", hint)
    return Identity(own[0], key)


def _read_certificates(options: As2Options, context: Context) -> list[x509.Certificate]:
    """Reads the partner's certificates, each from a file or from its own text. Raises OptionError."""
    certificates = []
    for place, text in options.certificates.items():
        try:
            is_file = text in options.certificate_files
            content = (context.folder / text).read_bytes() if is_file else text
            certificates.append(_parse_certificate(content))
        except OSError as error:
            raise OptionError(place, f'"{text}" cannot be read: {error.strerror}', code="E121") from error
        except (ValueError, UnsupportedAlgorithm) as error:
            hint = (
                "name a file that ends with .pem, .crt, .cer or .der, or paste the whole text of the certificate. "
                "Convert a .p7b file with openssl pkcs7 -print_certs"
            )
            raise OptionError(place, f'"{text[:40]}" is no certificate with an RSA key', hint) from error
    return certificates


def _parse_certificate(content: str | bytes) -> x509.Certificate:
    """Reads the partner's own certificate from PEM, from a file in DER, or from a text in base64.

    The other certificates of a chain are of authorities, which must not sign for the partner.
    """
    if chain := read_pem(content).certificates:
        der = chain[0].der
    else:
        der = content if isinstance(content, bytes) else b64decode(content)
    certificate = x509.load_der_x509_certificate(der)
    if not isinstance(certificate.public_key(), rsa.RSAPublicKey):
        raise ValueError("the key is no RSA key")
    return certificate


def list_ends(options: As2Options, context: Context) -> dict[str, float]:
    """Returns when each certificate ends, by a name for an operator. Raises OptionError, and SecretMissing."""
    keyring = read_keyring(options, context)
    ours = zip(options.keys, keyring.ours, strict=True)
    ends = {str(secret): identity.certificate.not_valid_after_utc.timestamp() for secret, identity in ours}
    for number, certificate in enumerate(keyring.theirs, 1):
        ends[f"certificate {number} of {options.them}"] = certificate.not_valid_after_utc.timestamp()
    return ends
