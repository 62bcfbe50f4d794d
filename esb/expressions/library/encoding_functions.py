"""Digests, signatures, and the encodings of texts for other protocols. A text counts as its UTF-8."""

import base64
import hashlib
import hmac
from typing import Any, Final
from urllib.parse import quote, unquote_plus

from esb.errors import ExpressionError, SecretMissing
from esb.expressions.library.argument_values import NUMBER_OR_TEXT, text_argument
from esb.expressions.library.conversions import to_bytes
from esb.expressions.library.functions import Function
from esb.expressions.library.text_functions import text_too_long
from esb.expressions.operators import MAX_LENGTH, Meter, UnreadableValue
from esb.redaction import Secrets

SIGNING_PREFIX: Final = "hmac_"
"""The beginning of the names of secrets that `hmac` may use. Otherwise everybody who may try an expression could sign
with the keys of the bus itself, or test guesses of a password."""
_ALGORITHMS: Final = ("sha256", "sha1", "sha384", "sha512")
_CONTENT: Final = f"{NUMBER_OR_TEXT}|bytes"


def _content(value: Any, function: str, argument: int = 0) -> bytes:
    return value if type(value) is bytes else to_bytes(text_argument(value, function, argument))


def _limited(text: str, function: str) -> str:
    if len(text) > MAX_LENGTH:
        raise text_too_long(f"{function}()")
    return text


def sha256(meter: Meter, value: Any) -> str:
    """`sha256(text)`: the digest as 64 hexadecimal digits."""
    return hashlib.sha256(meter.charge_size(_content(value, "sha256"))).hexdigest()


def encode_hex(value: Any) -> str:
    """`hex(text)`: two hexadecimal digits for each byte."""
    return _limited(_content(value, "hex").hex(), "hex")


def decode_hex(value: Any) -> bytes:
    """`unhex(text)`: the bytes of hexadecimal digits."""
    text = text_argument(value, "unhex")
    try:
        return bytes.fromhex(text)
    except ValueError:
        raise UnreadableValue(text, "is not made of pairs of hexadecimal digits") from None


def encode_base64(value: Any) -> str:
    """`base64.encode(text)`, or of bytes."""
    return _limited(base64.b64encode(_content(value, "base64.encode")).decode(), "base64.encode")


def encode_url(value: Any) -> str:
    """`urlEncode(text)`: percent-encodes all but letters, digits and `-._~`."""
    return _limited(quote(_content(value, "urlEncode"), safe=""), "urlEncode")


def decode_url(value: Any) -> str:
    """`urlDecode(text)`: also reads a plus as a space, as forms write it."""
    text = text_argument(value, "urlDecode")
    try:
        return unquote_plus(text, errors="strict")
    except UnicodeDecodeError:
        raise UnreadableValue(text, "is not percent-encoded UTF-8") from None


class Signer:
    """The function `hmac` with the secrets of one configuration."""

    def __init__(self, secrets: Secrets | None) -> None:
        self._secrets = secrets

    def declaration(self) -> Function:
        """Returns `hmac` with its signature, to be registered as a function of expressions."""
        checks = {1: self._check_key, 2: _check_algorithm}
        types = (_CONTENT, "string|bytes", "string")
        return Function("hmac", self.sign, types, "string", 2, wants_meter=True, literal_checks=checks, protects=True)

    def sign(self, meter: Meter, value: Any, key: Any, algorithm: Any = "sha256") -> str:
        """`hmac(text, "secret:hmac_NAME")`: the signature as hexadecimal digits."""
        _check_algorithm(algorithm)
        self._check_key(key)
        if self._secrets is not None and is_secret_reference(key):
            try:
                key = self._secrets.read(key)
            except SecretMissing as error:
                raise ExpressionError(f"hmac(): {error}") from None
        content = meter.charge_size(_content(value, "hmac"))
        return hmac.new(meter.charge_size(_content(key, "hmac", 1)), content, algorithm).hexdigest()

    def _check_key(self, key: Any) -> None:
        if key in (None, "", b""):
            raise ExpressionError("the key of hmac() is empty", code="M258")
        if not is_secret_reference(key):
            return
        name = key.removeprefix("secret:")
        if not name.startswith(SIGNING_PREFIX):
            raise ExpressionError(f"hmac() uses only secrets whose names begin with {SIGNING_PREFIX}", code="M259")
        if self._secrets is None or not self._secrets.is_declared(name):
            raise UnreadableValue(name, "is not the name of a secret under [secrets]")


def is_secret_reference(key: Any) -> bool:
    """Whether a key is written `secret:NAME`."""
    return isinstance(key, str) and key.startswith("secret:")


def _check_algorithm(algorithm: Any) -> None:
    if algorithm not in _ALGORITHMS:
        raise ExpressionError(f"the algorithms of hmac() are {', '.join(_ALGORITHMS)}", code="M259")


FUNCTIONS: Final = (
    Function("sha256", sha256, (_CONTENT,), "string", wants_meter=True, protects=True),
    Function("hex", encode_hex, (_CONTENT,), "string", counts_size=True),
    Function("unhex", decode_hex, ("string",), "bytes", counts_size=True),
    Function("base64.encode", encode_base64, (_CONTENT,), "string", counts_size=True),
    Function("urlEncode", encode_url, (NUMBER_OR_TEXT,), "string", counts_size=True),
    Function("urlDecode", decode_url, ("string",), "string", counts_size=True),
)
