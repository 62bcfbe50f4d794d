"""Sends the requests that aiobotocore has signed. Its own transport follows a redirect to any host, with the token and
the body, and takes the answer from there for that of the service."""

from __future__ import annotations

import io
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

import aiohttp
from aiobotocore.awsrequest import AioAWSResponse
from esb_plugins.adapters.aws.options import AwsOptions, Place
from yarl import URL

from esb import Context, Remote, Tls, Unavailable, check_egress

MAX_CONNECTIONS: Final = 256
"""The `concurrency` of a target is the lower limit."""
KEEP_ALIVE_S: Final = 4.0
"""S3 closes an idle connection after about five seconds, and a request on it would have an unknown outcome."""
MAX_WRITE_BYTES: Final = 1 << 20
"""A larger body is written in pieces, so that the event loop goes on."""
_REDIRECTS: Final = (301, 302, 303, 307, 308)


class Transport:
    """`send` handles the event `before-send` of a client."""

    def __init__(self, http: aiohttp.ClientSession, place: Place, proxy: str | None) -> None:
        self._http = http
        self._place = place
        self._proxy = proxy

    async def send(self, request: Any, **_: Any) -> Any:
        """Raises Unavailable for a redirect, unless it names the region of a bucket: then the library signs again."""
        for remote in (Remote.of_url(request.url), *Remote.of_proxy(self._proxy)):
            check_egress(remote.host, remote.port)
        body = request.body.read() if isinstance(request.body, io.IOBase) else request.body
        sent = {name: text.decode() if isinstance(text, bytes) else text for name, text in request.headers.items()}
        response = await self._http.request(
            request.method,
            URL(request.url, encoded=True),
            headers=sent | {"Accept-Encoding": "identity"},
            data=io.BytesIO(body) if body and len(body) > MAX_WRITE_BYTES else body,
            proxy=self._proxy,
            allow_redirects=False,
        )
        headers = {name.decode("latin-1").lower(): text.decode(errors="replace") for name, text in response.raw_headers}
        if response.status in _REDIRECTS and "x-amz-bucket-region" not in headers:
            response.close()
            raise Unavailable(f"{self._place} answered with a redirect ({response.status}); check endpoint and region")
        answer = AioAWSResponse(request.url, response.status, headers, response)
        if not request.stream_output:
            await answer.content
        return answer


@asynccontextmanager
async def open_transport(place: Place, options: AwsOptions, context: Context) -> AsyncIterator[Transport]:
    """Raises Unavailable when the files of `tls` cannot be used."""
    tls = await context.thread((options.tls or Tls()).client, context.folder)
    async with aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(ssl=tls, limit=MAX_CONNECTIONS, keepalive_timeout=KEEP_ALIVE_S),
        timeout=aiohttp.ClientTimeout(sock_connect=float(options.connect), sock_read=float(options.answer_timeout)),
        skip_auto_headers=("Content-Type",),
        auto_decompress=False,
    ) as http:
        yield Transport(http, place, options.proxy)
