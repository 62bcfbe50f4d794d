"""Requests to an identity provider."""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote, urlencode

import msgspec
from msgspec import Struct

from esb.errors import EsbError, ProviderUnavailable, Unauthorized
from esb.message.masking.secret_search import SecretSearch
from esb.network.tls import Tls
from esb.network.tokens import MAX_RESPONSE_BYTES, TIMEOUT_S, send_request
from esb.plugin.callers import Credentials
from esb.plugin.thread_shares import threads_of
from esb.redaction import one_line

log = logging.getLogger("esb.auth")

MAX_REQUESTS: Final = 4
"""Requests to one endpoint at a time. Each takes a thread of the pool that all components share."""
MAX_CAUSE_CHARS: Final = 300


Report = Callable[[str], None]
"""Gets the text of each failure of a login, and "" when it works again."""


class WrongLogin(Unauthorized):
    """A password that a provider has refused. Its sender always gets the same text. `reason` is for the log, and may
    say more."""

    def __init__(self, reason: str = "") -> None:
        super().__init__("the user or the password is wrong")
        self.reason = reason or str(self)


def reason_of(refusal: Unauthorized) -> str:
    """The text of a refusal for the log."""
    return refusal.reason if isinstance(refusal, WrongLogin) else str(refusal)


class Outage:
    """Tracks whether a checker of logins, such as a directory, is failing, and logs each change under `title`."""

    def __init__(self, title: str, report: Report | None = None) -> None:
        self.reason = ""
        self._title = title
        self._report = report

    def begin(self, reason: str) -> ProviderUnavailable:
        """Reports and logs a failure. Returns the error to raise to the caller, which does not have the reason."""
        text = f"{ProviderUnavailable.code} {self._title} cannot be used: {reason}"
        if self._report is not None:
            self._report(text)
        if reason != self.reason:
            log.error("%s", text)
        self.reason = reason
        return ProviderUnavailable()

    def end(self) -> None:
        if self.reason:
            log.info("%s can be used again", self._title)
            if self._report is not None:
                self._report("")
        self.reason = ""


class Response(Struct, frozen=True):
    """An HTTP response of an identity provider.

    A refusal has no body. It may have an `error` of RFC 6749, 5.2; `cause` is that with its description.
    """

    status: int
    body: bytes
    error: str = ""
    cause: str = ""


class _Refusal(Struct, frozen=True):
    """The JSON body of an identity provider's OAuth error response."""

    error: str
    error_description: str | None = None


def _read_error(body: bytes, secrets: Iterable[str]) -> tuple[str, str]:
    """Returns the OAuth error code in a refusal's body, and a text for the log without the secrets.

    The text leaves out the ids at the end of Entra ID's description, which differ each time.
    """
    try:
        refusal = msgspec.json.decode(body, type=_Refusal)
    except msgspec.MsgspecError, ValueError, RecursionError:
        return "", ""
    text = ": ".join(filter(None, (refusal.error, refusal.error_description)))
    text = SecretSearch(frozenset(secrets)).hide_in_error(text)
    return refusal.error, f"({one_line(text.partition('Trace ID')[0].strip(), MAX_CAUSE_CHARS)})"


def _sent_secrets(form: Mapping[str, str], headers: Mapping[str, str]) -> list[str]:
    """The values of a request that a provider might repeat in its refusal."""
    login = Credentials(headers={name.lower(): value for name, value in headers.items()})
    password = (login.basic or ("", ""))[1]
    sent = login.headers.get("authorization", "").partition(" ")[2]
    return [sent, password, unquote(password), *(form.get(name, "") for name in ("client_secret", "token"))]


class ProviderEndpoint:
    """Fetches JSON objects from one URL of an identity provider, or from `file:PATH`, and tracks its outages.

    `ca` is trusted beside the authorities of the system. `title` names the endpoint in the log.
    """

    def __init__(
        self, url: str, title: str, *, ca: str | None = None, folder: Path = Path(), report: Report | None = None
    ) -> None:
        self._url = url
        self._outage = Outage(title, report)
        self._tls = Tls(ca=ca)
        self._folder = folder
        self._turns = asyncio.Semaphore(MAX_REQUESTS)

    async def ask(self, form: Mapping[str, str] | None = None, headers: Mapping[str, str] = {}) -> dict[str, Any]:
        """The object in the response to a GET, or to a POST of the form. Raises ProviderUnavailable."""
        return self.read(await self.fetch(form, headers))

    async def fetch(self, form: Mapping[str, str] | None = None, headers: Mapping[str, str] = {}) -> Response:
        """Sends a GET, or a POST of the form, and returns the response whatever its status.

        Raises ProviderUnavailable.
        """
        try:
            async with asyncio.timeout(TIMEOUT_S), self._turns:
                with threads_of(f"provider {self._url}"):
                    status, body = await asyncio.to_thread(self._send, form, headers)
        except TimeoutError:
            raise self.fail(f"no response within {TIMEOUT_S:.0f} s") from None
        except (EsbError, OSError) as error:
            raise self.fail(str(error)) from error
        body = body.removeprefix(b"\xef\xbb\xbf")
        if status == 200:
            return Response(status, body)
        return Response(status, b"", *_read_error(body, _sent_secrets(form or {}, headers)))

    def read(self, response: Response) -> dict[str, Any]:
        """Decodes the JSON object of a response. Raises ProviderUnavailable unless it has one, and the status 200."""
        if response.status != 200:
            raise self.fail(f"it answers with the status {response.status} {response.cause}".rstrip())
        try:
            return msgspec.json.decode(response.body, type=dict[str, Any])
        except msgspec.MsgspecError, ValueError, RecursionError:
            raise self.fail("its response is no JSON object") from None

    @property
    def failure(self) -> str:
        """The reason why the last request has failed; "" when it has not."""
        return self._outage.reason

    def fail(self, reason: str) -> ProviderUnavailable:
        """Reports a failure, and returns the error for the caller."""
        return self._outage.begin(reason)

    def succeed(self) -> None:
        """Ends a failure, after a response that could be used."""
        self._outage.end()

    def _send(self, form: Mapping[str, str] | None, headers: Mapping[str, str]) -> tuple[int, bytes]:
        if self._url.startswith("file:"):
            return 200, (self._folder / self._url.removeprefix("file:")).read_bytes()
        body = None if form is None else urlencode(form).encode()
        tls = self._tls.client(self._folder, trusts_system=True)
        return send_request(self._url, body, headers, tls, MAX_RESPONSE_BYTES)
