"""Access tokens for adapters that have no HTTP client, such as those for mail."""

import asyncio
import ssl
import time
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from string import punctuation
from typing import Final
from urllib.parse import quote, urlencode, urlsplit
lazy from email.utils import mktime_tz, parsedate_tz
lazy from http.client import HTTPException
lazy from urllib import request

from esb.errors import Throttled, Unauthorized, Unavailable
from esb.network.dialing import unreachable
from esb.network.egress import check_url_egress
from esb.network.tls import Tls
from esb.plugin.context import Context

TIMEOUT_S: Final = 10.0
MAX_RESPONSE_BYTES: Final = 1_000_000


async def access_token(context: Context, tls: Tls | None = None) -> str:
    """The token of the component's `auth = "NAME"`, which has `oauth2` or `bearer`. It is cached: call this before each
    login, and `context.auth.invalidate_token()` when the peer refuses the token. `tls` has the component's
    certificates; the authorities of the system count too. Raises Unauthorized or Unavailable."""
    if context.auth is not None:
        context.auth.set_token_client(partial(post_form, tls=tls or Tls(), folder=context.folder))
        scheme, _, token = (await context.auth.headers()).get("Authorization", "").partition(" ")
        if scheme == "Bearer":
            return token
    raise Unauthorized(f"{context.name} needs an [auth.NAME] with oauth2 or bearer", code="D432")


async def post_form(
    url: str, form: Mapping[str, str], headers: Mapping[str, str], *, tls: Tls = Tls(), folder: Path = Path()
) -> tuple[int, bytes]:
    """Posts a form, through the proxy of `$HTTPS_PROXY` if that is set. Follows no redirect. Returns status and body.
    Raises Unavailable or Throttled."""
    return await asyncio.to_thread(_post, url, urlencode(form).encode(), headers, tls, folder)


def _post(url: str, body: bytes, headers: Mapping[str, str], tls: Tls, folder: Path) -> tuple[int, bytes]:
    return send_request(url, body, headers, tls.client(folder, trusts_system=True), MAX_RESPONSE_BYTES)


def send_request(
    url: str, body: bytes | None, headers: Mapping[str, str], tls: ssl.SSLContext, max_bytes: int
) -> tuple[int, bytes]:
    """Sends a blocking HTTP POST, or without a body a GET, and returns the status and up to `max_bytes` of the body.

    It uses the proxy of `$HTTPS_PROXY`, and follows no redirect. Raises Unavailable, and Throttled for a response that
    names a time to wait.
    """
    if not url.lower().startswith(("https://", "http://")):
        raise Unavailable("its URL begins with neither https:// nor http://")
    proxies = {scheme: proxy for scheme, proxy in request.getproxies().items() if scheme == "https"}
    check_url_egress(url, _proxy_of(url))
    opener = request.OpenerDirector()
    opener.add_handler(request.ProxyHandler(proxies))
    opener.add_handler(request.HTTPHandler())
    opener.add_handler(request.HTTPSHandler(context=tls))
    try:
        encoded_url = quote(url, safe=punctuation)
        asked = request.Request(encoded_url, body, {"Accept": "application/json", "User-Agent": "esb", **headers})
        with opener.open(asked, timeout=TIMEOUT_S) as response:
            if response.status in (429, 503):
                _check_no_pause(response.status, response.headers.get("Retry-After", ""))
            return response.status, response.read(max_bytes)
    except OSError as error:
        cause = getattr(error, "reason", None)
        name = urlsplit(url).netloc.rpartition("@")[2]
        raise unreachable(cause if isinstance(cause, OSError) else error, name, TIMEOUT_S) from error
    except (HTTPException, OverflowError, ValueError) as error:
        raise Unavailable(f"no response by HTTP: {type(error).__name__}") from error


def _check_no_pause(status: int, retry_after: str) -> None:
    """Raises Throttled if the header Retry-After has seconds or a date."""
    if retry_after.strip().isdecimal():
        seconds = float(retry_after)
    elif (date := parsedate_tz(retry_after)) is not None:
        seconds = max(0.0, mktime_tz(date) - time.time())
    else:
        return
    raise Throttled(f"answered {status}, and asks for a pause of {seconds:.0f}s", after=seconds)


def _proxy_of(url: str) -> str | None:
    """The URL of the proxy through which `send_request` calls a URL."""
    proxy = request.getproxies().get("https") if url.lower().startswith("https:") else None
    if proxy is None or request.proxy_bypass(urlsplit(url).netloc):
        return None
    return proxy if "://" in proxy else f"https://{proxy}"
