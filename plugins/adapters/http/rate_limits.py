"""Recognises a response that reports a limit of the API, and the time to wait."""

import re
import time
from typing import Final

from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.polling.poll_window import time_of_header

from esb import Throttled

MAX_RESET_S: Final = 86_400
"""A later end of a limit is ignored: APIs do not agree on the unit of that header."""

_SECONDS: Final = re.compile(r"[0-9]+(?:\.[0-9]+)?")
_HEADER_PREFIXES: Final = ("x-ratelimit", "x-rate-limit", "ratelimit")
_LIMIT_CODE: Final = re.compile(
    rb'"errorCode"\s*:\s*"REQUEST_LIMIT_EXCEEDED"|"reason"\s*:\s*"(?:rate|userRate|daily)LimitExceeded"'
)
"""The codes of Salesforce and Google, which send no header."""


def is_limited(response: Response) -> bool:
    """Whether a 403 reports a limit, and so means the same as a 429."""
    if response.status != 403:
        return False
    return bool("retry-after" in response.headers or _used_up_prefix(response) or _LIMIT_CODE.search(response.body))


def seconds_to_wait(response: Response, now: float) -> float | None:
    """Returns the seconds of Retry-After, or else until a used-up limit ends, or None if neither is named."""
    if (after := retry_after(response.headers.get("retry-after", ""), now)) is not None:
        return after
    prefix = _used_up_prefix(response)
    if not prefix:
        return None
    reset = response.headers.get(f"{prefix}-reset", "").strip()
    if not _SECONDS.fullmatch(reset):
        return None
    return next((wait for wait in (float(reset) - now, float(reset)) if 0 < wait <= MAX_RESET_S), None)


def check_no_pause(response: Response) -> None:
    """Raises Throttled if the provider of a login names a time to wait with a 429 or a 503."""
    after = seconds_to_wait(response, time.time()) if response.status in (429, 503) else None
    if after is not None:
        raise Throttled(f"answered {response.status}, and asks for a pause of {after:.0f}s", after=after)


def _used_up_prefix(response: Response) -> str:
    """Returns the prefix of the headers of a limit with no request remaining, or ""."""
    return next((name for name in _HEADER_PREFIXES if response.headers.get(f"{name}-remaining", "").strip() == "0"), "")


def retry_after(text: str, now: float) -> float | None:
    """Returns the seconds of a Retry-After header, which contains seconds or a date, or None if it is invalid."""
    text = text.strip()
    if _SECONDS.fullmatch(text):
        return float(text[:9])
    moment = time_of_header(text)
    return None if moment is None else max(0.0, moment - now)
