"""A certificate authority and its certificates for one test. They need no openssl command, which Debian may lack."""

import ssl
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from msgspec import Struct

type Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey

YEAR_S = 365 * 86_400
SIGNS_CERTIFICATES = x509.KeyUsage(
    key_cert_sign=True,
    crl_sign=True,
    digital_signature=False,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    encipher_only=False,
    decipher_only=False,
)


class Pair(Struct, frozen=True):
    """A certificate and its key, as files."""

    cert: Path
    key: Path

    def server(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.cert, self.key)
        return context


class Authority:
    """Signs certificates; its own is `ca.pem` in `folder`. Without a key usage, as from a plain `openssl req -x509`, the
    default context of Python 3.13 refuses it."""

    def __init__(self, folder: Path, name: str = "ca", *, has_key_usage: bool = True) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.folder = folder
        self._name = f"esb test {name}"
        self._key = ec.generate_private_key(ec.SECP256R1())
        draft = _draft_self_signed(self._name, self._key)
        if has_key_usage:
            draft = draft.add_extension(SIGNS_CERTIFICATES, critical=True)
        self.cert = _save(folder, name, draft.sign(self._key, hashes.SHA256()), self._key).cert

    def issue(self, name: str, host: str = "127.0.0.1", *, begin: float = -3600, end: float = YEAR_S) -> Pair:
        """A certificate for `host`, valid from `begin` to `end` in seconds from now."""
        key = ec.generate_private_key(ec.SECP256R1())
        is_address = host[0].isdigit() or ":" in host
        other_name = x509.IPAddress(ip_address(host)) if is_address else x509.DNSName(host)
        draft = _draft(host, key, self._name, self._key, begin, end)
        draft = draft.add_extension(x509.SubjectAlternativeName([other_name]), critical=False)
        draft = draft.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=False)
        return _save(self.folder, name, draft.sign(self._key, hashes.SHA256()), key)


def rsa_pair(folder: Path, name: str) -> Pair:
    """An RSA key with a certificate that it has signed itself."""
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    return _save(folder, name, _draft_self_signed(name, key).sign(key, hashes.SHA256()), key)


def _draft_self_signed(name: str, key: Key) -> x509.CertificateBuilder:
    draft = _draft(name, key, name, key, begin=0, end=10 * YEAR_S)
    return draft.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)


def _draft(subject: str, key: Key, issuer: str, issuer_key: Key, begin: float, end: float) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(_common_name(subject))
        .issuer_name(_common_name(issuer))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now + timedelta(seconds=begin))
        .not_valid_after(now + timedelta(seconds=end))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()), critical=False)
    )


def _common_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])


def _save(folder: Path, name: str, certificate: x509.Certificate, key: Key) -> Pair:
    pair = Pair(folder / f"{name}.pem", folder / f"{name}.key")
    pair.cert.write_bytes(certificate.public_bytes(Encoding.PEM))
    pair.key.touch(mode=0o600)
    pair.key.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return pair
