"""The header block of WS-Security: Timestamp and UsernameToken (OASIS UsernameToken Profile 1.1)."""

import hashlib
import hmac
import os
from base64 import b64decode, b64encode
from collections import OrderedDict
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from threading import Lock
from typing import Final

from esb_plugins.adapters.soap.envelope import OASIS, WSSE, WSU, Fault, SoapEnvelope, detach, local_name, xml_text
from esb_plugins.formats.xml.parser import Element
from msgspec import Struct

from esb import Invalid

SECURITY: Final = f"{{{WSSE}}}Security"
TIMESTAMP: Final = f"{{{WSU}}}Timestamp"
USERNAME_TOKEN: Final = f"{{{WSSE}}}UsernameToken"
_CERTIFICATE: Final = f"{{{WSSE}}}BinarySecurityToken"
_SIGNATURE: Final = "{http://www.w3.org/2000/09/xmldsig#}Signature"
BASE64: Final = f"{OASIS}-soap-message-security-1.0#Base64Binary"
_TEXT: Final = f"{OASIS}-username-token-profile-1.0#PasswordText"
_DIGEST: Final = f"{OASIS}-username-token-profile-1.0#PasswordDigest"


class Security(Struct, frozen=True):
    """The content of the WS-Security header block that esb sends. `tokens` is XML."""

    tokens: str = ""
    has_timestamp: bool = False
    is_mandatory: bool = True


def security_fault(subcode: str, reason: str) -> Fault:
    return Fault("Sender", reason, [f"{{{WSSE}}}{subcode}"])


def _moment(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def _digest(nonce: bytes, created: str, password: str) -> str:
    return b64encode(hashlib.sha1(nonce + created.encode() + password.encode()).digest()).decode()


def write_security(content: str, *, is_mandatory: bool = True) -> bytes:
    namespaces = f'xmlns:wsse="{WSSE}" xmlns:wsu="{WSU}"'
    mandatory = ' soap:mustUnderstand="1"' if is_mandatory else ""
    return f"<wsse:Security {namespaces}{mandatory}>{content}</wsse:Security>".encode()


def write_timestamp(now: float, lifetime: float) -> str:
    times = f"<wsu:Created>{_moment(now)}</wsu:Created><wsu:Expires>{_moment(now + lifetime)}</wsu:Expires>"
    return f'<wsu:Timestamp wsu:Id="Timestamp">{times}</wsu:Timestamp>'


def write_token(user: str, password: str, now: float, *, digest: bool, nonce: bool = False) -> str:
    """Writes a UsernameToken as XML, with the password as text or as a digest.

    A digest always has a Nonce and a time.
    """
    random = os.urandom(16)
    created = _moment(now)
    kind, text = (_DIGEST, _digest(random, created, password)) if digest else (_TEXT, xml_text(password))
    content = f'<wsse:Password Type="{kind}">{text}</wsse:Password>'
    if digest or nonce:
        content += (
            f'<wsse:Nonce EncodingType="{BASE64}">{b64encode(random).decode()}</wsse:Nonce>'
            f"<wsu:Created>{created}</wsu:Created>"
        )
    return f"<wsse:UsernameToken><wsse:Username>{xml_text(user)}</wsse:Username>{content}</wsse:UsernameToken>"


def merge_security(own: Security, blocks: Sequence[Element], *, signs: bool) -> tuple[Security, list[str]]:
    """Merges the Security header blocks of a message into ours, and returns the result and the names of replaced items.

    A stored Timestamp would be too old, so it asks for a new one. Raises Invalid for a signature that nothing replaces:
    it does not hold for another envelope.
    """
    given = [item for block in blocks for item in block]
    is_signed = any(item.tag == _SIGNATURE for item in given)
    has_own = bool(own.tokens) or signs
    if is_signed and not has_own:
        raise Invalid("its header Security has a signature, which would not hold for the request. Use the option sign")
    replaced = {*([USERNAME_TOKEN] if own.tokens else []), *([_SIGNATURE, _CERTIFICATE] if is_signed else [])}
    tokens = "".join(detach(item).xml.decode() for item in given if item.tag not in {TIMESTAMP, *replaced})
    marks = [value for block in blocks for name, value in block.items() if local_name(name) == "mustUnderstand"]
    merged = Security(
        own.tokens + tokens,
        own.has_timestamp or any(item.tag == TIMESTAMP for item in given),
        has_own or any(mark.strip() in ("1", "true") for mark in marks),
    )
    return merged, [f"Security/{local_name(item.tag)}" for item in given if item.tag in replaced]


def read_security(envelope: SoapEnvelope, now: float, tolerance: float) -> Element:
    """The header block Security. Raises Fault unless there is exactly one, and when its Timestamp is not current."""
    found = [block for block in envelope.blocks if block.tag == SECURITY]
    if len(found) != 1:
        raise security_fault("InvalidSecurity", f"one wsse:Security header is needed, and there are {len(found)}")
    for timestamp in found[0].iterfind(TIMESTAMP):
        _check_created(timestamp.findtext(f"{{{WSU}}}Created", ""), now, tolerance)
        expires = timestamp.findtext(f"{{{WSU}}}Expires")
        if expires is not None and _seconds(expires) < now:
            raise security_fault("MessageExpired", f"the Timestamp has expired; it is {_moment(now)} here")
    return found[0]


def claimed_user(envelope: SoapEnvelope) -> str:
    """The name in the UsernameToken, whether its password is right or not; "" without one."""
    blocks = (block for block in envelope.blocks if block.tag == SECURITY)
    return next((str(block.findtext(f"{USERNAME_TOKEN}/{{{WSSE}}}Username", "")) for block in blocks), "")


def _seconds(text: str) -> float:
    try:
        moment = datetime.fromisoformat(text.strip())
        return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
    except ValueError, OverflowError:
        raise security_fault("InvalidSecurity", "a time in the security header is missing or invalid") from None


def _check_created(text: str, now: float, tolerance: float) -> None:
    if abs(_seconds(text) - now) > tolerance:
        raise security_fault("MessageExpired", f"Created is over {tolerance:g} s away; it is {_moment(now)} here")


class TokenChecker:
    """Checks UsernameTokens, from any thread. A digest is accepted once. `password_of` gives the password of a user,
    or None for an unknown one."""

    def __init__(self, password_of: Callable[[str], str | None], tolerance: float) -> None:
        self._password_of = password_of
        self._tolerance = tolerance
        self._used: OrderedDict[str, float] = OrderedDict()
        self._lock = Lock()

    def check(self, security: Element, now: float) -> str:
        """Checks the UsernameToken in a Security block, and returns the name of its user.

        Raises Fault if it is wrong.
        """
        tokens = security.findall(USERNAME_TOKEN)
        given = tokens[0].find(f"{{{WSSE}}}Password") if len(tokens) == 1 else None
        if given is None:
            raise security_fault("InvalidSecurity", "one UsernameToken with a password is needed")
        user = str(tokens[0].findtext(f"{{{WSSE}}}Username", ""))
        kind = given.get("Type", _TEXT)
        if kind not in (_TEXT, _DIGEST):
            raise security_fault("UnsupportedSecurityToken", "a password must be a PasswordText or a PasswordDigest")
        password = self._password_of(user)
        text = given.text or ""
        expected = password or ""
        if kind == _DIGEST:
            expected, text = self._expected_digest(tokens[0], expected, now), text.strip()
        if not hmac.compare_digest(text.encode(), expected.encode()) or not password:
            raise security_fault("FailedAuthentication", "the user or the password is wrong")
        if kind == _DIGEST:
            self._use(expected, now)
        return user

    def _expected_digest(self, token: Element, password: str, now: float) -> str:
        created = token.findtext(f"{{{WSU}}}Created", "")
        _check_created(created, now, self._tolerance)
        try:
            nonce = b64decode(token.findtext(f"{{{WSSE}}}Nonce", ""))
        except ValueError:
            nonce = b""
        if not nonce:
            raise security_fault("InvalidSecurityToken", "a PasswordDigest needs a Nonce in Base64")
        return _digest(nonce, created, password)

    def _use(self, digest: str, now: float) -> None:
        """Remembers a password digest for a while, and raises Fault if it was used before (a replay)."""
        with self._lock:
            while self._used and next(iter(self._used.values())) < now:
                self._used.popitem(last=False)
            if digest in self._used:
                raise security_fault("FailedAuthentication", "this Nonce was used before")
            self._used[digest] = now + 2 * self._tolerance
