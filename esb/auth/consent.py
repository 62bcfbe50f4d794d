"""The consent of a user: the authorization code flow with PKCE and a loopback redirect (RFC 7636 and 8252)."""

import asyncio
import hashlib
import secrets
from base64 import urlsafe_b64encode
from collections.abc import Callable
from typing import Final, cast
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

from esb.config.specs.access import AuthSpec
from esb.errors import Unauthorized
from esb.network.addresses import is_loopback
from esb.redaction import one_line

MAX_HEAD_BYTES: Final = 65_536


class Consent:
    """One run of the OAuth authorization code flow, in which a user gives consent in a browser.

    The first response with its `state` ends it, whether that was received by the listener or pasted by the user.
    """

    def __init__(self, spec: AuthSpec, redirect: str) -> None:
        self._spec = spec
        self._redirect = redirect
        self._state = secrets.token_urlsafe(24)
        self._verifier = secrets.token_urlsafe(48)
        self._response: asyncio.Future[dict[str, str]] = asyncio.get_running_loop().create_future()

    def address(self, client_id: str, fill: Callable[[str], str]) -> str:
        """The address that the user opens. Fields in the query of `authorize` stay. `fill` puts secrets into a text."""
        request = self._spec.token_request
        page, _, query = (request.authorize or "").partition("?")
        challenge = urlsafe_b64encode(hashlib.sha256(self._verifier.encode()).digest(), padded=False).decode()
        fields = {name: fill(text) for name, text in request.api_fields.items()}
        if self._spec.scope:
            fields["scope"] = self._spec.scope
        fields |= dict(parse_qsl(query))
        fields |= {
            "response_type": "code",
            "client_id": client_id,
            "redirect_uri": self._redirect,
            "state": self._state,
            "code_challenge": challenge,
            "code_challenge_method": "S256",
        }
        return f"{page}?{urlencode(fields, quote_via=quote)}"

    def take(self, address: str) -> bool:
        """Reads the provider's response from the address to which the browser was redirected.

        Returns False if the address does not answer this request for consent.
        """
        fields = dict(parse_qsl(address.strip().strip("\"'").partition("?")[2].partition("#")[0]))
        is_ours = secrets.compare_digest(fields.get("state", "").encode(), self._state.encode())
        if not is_ours or fields.keys().isdisjoint(("code", "error")):
            return False
        if not self._response.done():
            self._response.set_result(fields)
        return True

    def give_up(self, reason: str) -> None:
        """Ends the wait for a response, so that `code` raises Unauthorized with this reason."""
        if not self._response.done():
            self._response.set_exception(Unauthorized(reason, code="D522"))

    async def code(self) -> dict[str, str]:
        """Waits for the response, and returns the fields for the token request. Raises Unauthorized."""
        fields = await self._response
        if "error" in fields:
            reason = one_line(f"{fields['error']} {fields.get('error_description', '')}".strip(), 400)
            raise Unauthorized(f"the provider gave no consent: {reason}", code="D522")
        return {"code": fields["code"], "redirect_uri": self._redirect, "code_verifier": self._verifier}

    async def listen(self) -> asyncio.Server | None:
        """Listens at the redirect address; None when that is not plain HTTP on this machine. Raises OSError."""
        parts = urlsplit(self._redirect)
        host = parts.hostname or ""
        if parts.scheme != "http" or not is_loopback(host):
            return None
        host = "127.0.0.1" if host == "localhost" else host
        return await asyncio.get_running_loop().create_server(lambda: _Browser(self), host, parts.port or 80)


class _Browser(asyncio.Protocol):
    """Answers one HTTP request of the browser at the redirect address, and gives its address to the `Consent`.

    A browser also asks for an icon, and opens connections that it does not use.
    """

    def __init__(self, consent: Consent) -> None:
        self._consent = consent
        self._received = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._received += data
        if b"\r\n\r\n" not in self._received and len(self._received) < MAX_HEAD_BYTES:
            return
        if self._consent.take(self._received.decode("latin-1").partition(" ")[2].partition(" ")[0]):
            status = "200 OK"
            text = "You can close this window. The terminal shows the result."
        else:
            status = "404 Not Found"
            text = "This is not the response that `esb consent` waits for."
        headers = f"Content-Type: text/plain\r\nContent-Length: {len(text)}\r\nConnection: close"
        self._transport.write(f"HTTP/1.1 {status}\r\n{headers}\r\n\r\n{text}".encode())
        self._transport.close()
