"""The cookies that servers have set, in memory. The rules for hosts, paths and times are those of `http.cookiejar`."""

import re
from collections.abc import Mapping
from email.message import Message
from http.client import HTTPResponse
from http.cookiejar import CookieJar, DefaultCookiePolicy
from typing import Final, cast
from urllib.parse import urlsplit
from urllib.request import Request

from esb_plugins.adapters.http.connection import Response

MAX_COOKIES: Final = 200
_BETWEEN_COOKIES: Final = re.compile(r", (?=[^;,=\s]+=)")
"""The comma with which repeated headers are joined. The one in the date of `Expires` has no name after it."""


class Cookies:
    """A cookie jar. Above MAX_COOKIES the oldest ones are dropped."""

    def __init__(self) -> None:
        self._jar = CookieJar(DefaultCookiePolicy(strict_ns_domain=DefaultCookiePolicy.DomainStrictNonDomain))
        self._names_by_age: dict[tuple[str, str, str], None] = {}

    def values(self) -> list[str]:
        """Returns the values of all cookies, so that records can hide them."""
        return [cookie.value for cookie in self._jar if cookie.value]

    def clear(self) -> None:
        self._jar.clear()
        self._names_by_age.clear()

    def add_to(self, headers: Mapping[str, str], url: str) -> Mapping[str, str]:
        """Returns the headers with the cookies for this URL, which follow any cookies that they have already."""
        request = Request(url)
        self._jar.add_cookie_header(request)
        if (cookies := request.get_header("Cookie")) is None:
            return headers
        name = next((name for name in headers if name.lower() == "cookie"), "Cookie")
        return {**headers, name: f"{headers[name]}; {cookies}" if name in headers else cookies}

    def store(self, response: Response, url: str) -> None:
        """Stores the cookies of a response one by one, so that the last header for a name wins."""
        if "set-cookie" not in response.headers:
            return
        host = urlsplit(url).hostname or ""
        joined_lines = response.headers["set-cookie"].encode("latin-1").decode("utf-8", "replace")
        for line in _BETWEEN_COOKIES.split(joined_lines):
            if "." not in host:  # the jar refuses such a name as a domain, although it is that of the host
                line = re.sub(rf"(?i);\s*domain=\.?{re.escape(host)}\s*(?=;|$)", "", line)
            self._jar.extract_cookies(cast("HTTPResponse", _SetCookie(line)), Request(url))
        present = {(cookie.domain, cookie.path, cookie.name): None for cookie in self._jar}
        names = list({name: None for name in self._names_by_age if name in present} | present)
        for name in names[:-MAX_COOKIES]:
            self._jar.clear(*name)
        self._names_by_age = dict.fromkeys(names[-MAX_COOKIES:])


class _SetCookie:
    """The part of a response that `CookieJar` reads."""

    def __init__(self, line: str) -> None:
        self._headers = Message()
        self._headers["Set-Cookie"] = line

    def info(self) -> Message:
        return self._headers
