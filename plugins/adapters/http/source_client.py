"""The client of a source that asks an API. The source keeps addresses with the references to their secrets, such as
`?key={secret:shop}`, because it stores them. This client puts the secrets in, and takes them out of the response."""

import asyncio
import re
from collections.abc import Mapping
from typing import Any, Final, Protocol
from urllib.parse import unquote

from esb_plugins.adapters.http.address import split_url
from esb_plugins.adapters.http.body_secrets import EchoNotice, read_secrets, without_echo, write_secrets
from esb_plugins.adapters.http.client import Client
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import is_part, without_part
from esb_plugins.adapters.http.redirects import Body, Call, Redirects
from esb_plugins.adapters.http.session import NtlmAuth, Session
from msgspec.structs import replace

from esb import Context, Rejected, Secret, SentSecrets, Text

_PACKED: Final = re.compile(r"\b(?:br|zstd|compress|gzip|deflate)\b", re.IGNORECASE)


class RequestOptions(Protocol):
    """The options of a source that its client reads."""

    @property
    def headers(self) -> Mapping[str, str]: ...
    @property
    def redirects(self) -> bool: ...
    @property
    def hosts(self) -> tuple[str, ...]: ...


def fill_header(template: Text, scope: Mapping[str, Any]) -> str:
    """Returns the value of a header with its values and secrets. Raises Unauthorized or MessageError."""
    if "secret:" in template.text:
        template = template.with_secrets(SentSecrets(), "header")
    return str(template.fill(scope, "header"))


class SourceClient:
    """Sends the requests of a source with their secrets, and follows redirects.

    `address` is the template of the URL. `plain` has no cookies and no client certificate. `fields` are the secrets of
    the body."""

    def __init__(
        self,
        address: str,
        options: RequestOptions,
        context: Context,
        own: Client | Session,
        plain: Client,
        *,
        fields: Mapping[str, Secret] = {},
    ) -> None:
        self._own_client = own
        self._context = context
        self._secret_fields = fields
        self._echoes = EchoNotice(context)
        self._redirects = Redirects(own, plain, options.hosts) if options.redirects else None
        texts = [(address, "url"), *((text, "header") for text in options.headers.values())]
        self._secret_templates = [(context.template(text), quote) for text, quote in texts if "secret:" in text]
        self._wants_part = "range" in map(str.lower, options.headers)

    async def send(
        self, method: str, url: str, headers: Mapping[str, str], body: bytes = b"", *, seconds: float, limit: int
    ) -> Response:
        """Sends a request like `Client.send`, and returns the response without the secrets.

        It also raises Rejected for a success that has only a part of the content, or cannot be unpacked."""
        sent = SentSecrets()
        deadline = asyncio.get_running_loop().time() + seconds
        for template, quote in self._secret_templates:
            template.with_secrets(sent, quote)
        if sent.in_url:
            references = "|".join(map(re.escape, sorted(sent.in_url, key=len, reverse=True)))
            url = re.sub(references, lambda found: sent.in_url[found[0]], url)
        if self._secret_fields and method == "POST":
            name = next((name for name in headers if name.lower() == "content-type"), "Content-Type")
            values = read_secrets(self._secret_fields, self._context, sent)
            body, media_type = write_secrets(body, headers.get(name, "application/json"), values)
            headers = {**headers, name: media_type}
        response = await self._own_client.send(method, url, headers, body, seconds=seconds, limit=limit)
        if self._redirects is not None and self._redirects.applies_to(response):

            async def same_body() -> tuple[Body, int]:
                return body, len(body)

            call = Call(
                method=method,
                url=url,
                headers=headers,
                body=same_body,
                deadline=deadline,
                limit=limit,
                secrets=sent,
                logins=await self._login_names(),
                has_secret_body=bool(self._secret_fields),
                only_reads=True,
            )
            response = await self._redirects.follow(call, response, [])
            if split_url(response.url)[0] != split_url(url)[0]:
                response = replace(response, url="")  # the next page would take the login there
        if sent:
            response = self._echoes.compare(response, without_echo(_with_references(response, sent, url), sent))
        return self._require_whole(response)

    async def _login_names(self) -> tuple[str, ...]:
        """Returns the names of the headers with the login, which a redirect must not take to another server."""
        auth = self._context.auth
        return () if auth is None or isinstance(auth, NtlmAuth) else tuple(await auth.headers())

    def _require_whole(self, response: Response) -> Response:
        """Returns the response. Raises Rejected if it is still packed, or is a part that nobody has asked for."""
        if response.body and response.status < 300 and _PACKED.search(response.headers.get("content-encoding", "")):
            coding = response.headers["content-encoding"]
            raise Rejected(f"the answer is packed with {coding:.40}, which esb cannot unpack", code="D533")
        if not self._wants_part and is_part(response) and not without_part(response).is_complete:
            part = response.headers.get("content-range", "no Content-Range")
            raise Rejected(f"answered 206 with only a part ({part:.80})", code="D533")
        return response


def _with_references(response: Response, sent: SentSecrets, url: str) -> Response:
    """Replaces each secret of the URL in a response by its reference, so that a link to the next page works.

    A secret that could also be ordinary data is replaced only after the same characters as in `url`, such as `key=`."""
    for reference, value in sent.in_url.items():
        secret = SentSecrets()
        secret.add(unquote(value))
        if not sent.could_be_data(unquote(value)):
            headers = {name: secret.hide(text, mark=reference) for name, text in response.headers.items()}
            body = secret.hide_in_content(response.body, mark=reference)
            response = replace(response, url=secret.hide(response.url, mark=reference), headers=headers, body=body)
            continue
        prefixes = {*re.findall(rf"([\w-]{{0,40}}=|/[\w-]{{0,40}}?){re.escape(value)}", url)} or {"="}
        lookbehind = "|".join(f"(?<={re.escape(prefix)})" for prefix in prefixes)
        spellings = "|".join(map(re.escape, secret.spellings))
        pattern = rf"""(?:{lookbehind})(?:{spellings})(?![^&#/?"'<>\s\\])"""
        response = replace(
            response,
            url=re.sub(pattern, reference, response.url),
            headers={name: re.sub(pattern, reference, text) for name, text in response.headers.items()},
            body=re.sub(pattern.encode("utf-8", "replace"), reference.encode(), response.body),
        )
    return response
