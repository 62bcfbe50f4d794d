"""Signed assertions (RFC 7523): a JWT that proves the client, or that is itself the grant."""

# ruff: noqa: UP037 - a class would load the lazy types of fields without quotes

import uuid
import warnings
from base64 import urlsafe_b64encode
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

import msgspec
from msgspec import Struct
lazy from cryptography import x509
lazy from cryptography.hazmat.primitives import hashes, serialization
lazy from cryptography.hazmat.primitives.asymmetric import rsa
lazy from joserfc import jws
lazy from joserfc.errors import JoseError, SecurityWarning
lazy from joserfc.jwk import ECKey, RSAKey

from esb.auth.secret_texts import Resolve, SecretTexts
from esb.config.specs.access import AuthSpec
from esb.errors import Unauthorized
from esb.network.pem import read_pem

JWT_GRANT: Final = "urn:ietf:params:oauth:grant-type:jwt-bearer"
JWT_CLIENT: Final = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
BACKDATED_S: Final = 10
"""Some providers refuse an assertion that is a second ahead of their clock; Keycloak one that is a minute old."""
LIFETIME_S: Final = 180
"""Salesforce takes three minutes at most, SMART on FHIR five."""

_BY_CURVE: Final = frozendict({"P-256": "ES256", "P-384": "ES384", "P-521": "ES512"})


class SigningKey(Struct, frozen=True):
    """A private key, with the fields of the JWT's header that its file gives. `account` is the address of a service
    account."""

    key: "RSAKey | ECKey"
    header: Mapping[str, str]
    account: str | None = None


def sign_assertion(spec: AuthSpec, resolve: Resolve, now: float) -> str:
    """Builds and signs the JWT for one token request. Raises Unauthorized if the private key cannot sign it."""
    request = spec.token_request
    texts = SecretTexts(resolve)
    signing = read_signing_key(spec, resolve)
    header = {"typ": "JWT", **signing.header}
    if request.algorithm is not None:
        header["alg"] = request.algorithm
    if request.key_id is not None:
        header["kid"] = texts.text(request.key_id)
    if request.thumbprint is not None:
        header |= _thumbprint_field(bytes.fromhex(request.thumbprint.replace(":", "")))
    issuer = resolve(spec.id or signing.account, "id")
    issued = int(now) - BACKDATED_S
    claims = {
        "iss": issuer,
        "aud": spec.value,
        "iat": issued,
        "nbf": issued,
        "exp": issued + LIFETIME_S,
        "jti": str(uuid.uuid4()),
    }
    if signing.account is None:
        claims["sub"] = issuer
    elif spec.scope:
        claims["scope"] = spec.scope
    payload = msgspec.json.encode(claims | texts.tree(request.claims))
    try:
        return jws.serialize_compact(header, payload, signing.key, algorithms=[header["alg"]])
    except (JoseError, ValueError) as error:
        reason = f"the private_key of [auth.{spec.name}] cannot sign with {header['alg']}"
        raise Unauthorized(reason, code="D523") from error


def has_scope_in_assertion(spec: AuthSpec, resolve: Resolve) -> bool:
    """Whether the key is that of a service account, whose provider reads the scope from the assertion."""
    return spec.token_request.grant is not None and read_signing_key(spec, resolve).account is not None


def read_signing_key(spec: AuthSpec, resolve: Resolve) -> SigningKey:
    """Reads the `private_key` of a login. Raises Unauthorized."""
    try:
        return _read_key(resolve(spec.token_request.private_key, "private_key"))
    except JoseError, ValueError, TypeError, KeyError:  # their texts may quote the key
        forms = "an RSA or EC key without a passphrase, as PEM, as JWK or as the JSON of a service account"
        raise Unauthorized(f"the private_key of [auth.{spec.name}] is not {forms}", code="D523") from None


@lru_cache(maxsize=16)
def _read_key(text: str) -> SigningKey:
    """Parses a private key that is given as PEM, as JWK or as the JSON of a service account.

    The result is cached, since the check of an RSA key takes a tenth of a second.
    """
    if not text.lstrip().startswith("{"):
        return _read_pem(text)
    fields = msgspec.json.decode(text, type=dict[str, Any])
    if "private_key" in fields:
        found = _read_pem(str(fields["private_key"]))
        key_id = {"kid": str(fields["private_key_id"])} if "private_key_id" in fields else {}
        return SigningKey(found.key, {**found.header, **key_id}, fields.get("client_email"))
    for jwk in msgspec.convert(fields.get("keys", [fields]), list[dict[str, Any]]):
        if "d" in jwk:
            key = _import_key(jwk, is_rsa=jwk["kty"] == "RSA")
            return SigningKey(key, _algorithm_field(key) | {name: jwk[name] for name in ("alg", "kid") if name in jwk})
    raise ValueError("no private key")


def _read_pem(text: str) -> SigningKey:
    """Parses a private key in PEM. If the text also has a certificate of the key, that gives the thumbprints."""
    pem = read_pem(text)
    private = serialization.load_pem_private_key(pem.key.encode(), None, unsafe_skip_rsa_key_validation=True)
    key = _import_key(pem.key, is_rsa=isinstance(private, rsa.RSAPrivateKey))
    header = _algorithm_field(key)
    for block in pem.certificates:
        certificate = x509.load_der_x509_certificate(block.der)
        if certificate.public_key() == private.public_key():
            for digest in (hashes.SHA1(), hashes.SHA256()):  # a name of the certificate, not a proof
                header |= _thumbprint_field(certificate.fingerprint(digest))
    return SigningKey(key, header)


def _import_key(value: str | dict[str, Any], *, is_rsa: bool) -> RSAKey | ECKey:
    with warnings.catch_warnings(action="ignore", category=SecurityWarning):  # the provider decides on the length
        return RSAKey.import_key(value) if is_rsa else ECKey.import_key(value)


def _algorithm_field(key: RSAKey | ECKey) -> dict[str, str]:
    return {"alg": "RS256" if key.key_type == "RSA" else _BY_CURVE[str(key["crv"])]}


def _thumbprint_field(digest: bytes) -> dict[str, str]:
    return {"x5t" if len(digest) == 20 else "x5t#S256": urlsafe_b64encode(digest, padded=False).decode()}
