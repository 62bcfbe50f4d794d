"""A person at the page without a browser: opens pages, and sends their forms as they were drawn."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import lxml.html
from msgspec import Struct
from support.users import PASSWORD


class ShownPage(Struct, frozen=True):
    """A page after all redirects."""

    session: aiohttp.ClientSession
    status: int
    path: str
    html: str

    @property
    def text(self) -> str:
        """The words of the page."""
        return " ".join(lxml.html.fromstring(self.html).text_content().split())

    def form(self, end: str) -> DrawnForm:
        """The first form whose address ends like this."""
        document: Any = lxml.html.fromstring(self.html)
        found = [form for form in document.forms if form.method == "POST" and form.action.endswith(end)]
        assert found, f"no form for {end}: {self.text}"
        return DrawnForm(self.session, found[0].action, found[0].form_values())


class DrawnForm(Struct, frozen=True):
    """A form with the values that its page gave it."""

    session: aiohttp.ClientSession
    address: str
    fields: list[tuple[str, str]]

    async def send(self, **typed: str | bytes) -> ShownPage:
        """Presses the button. Bytes are a file."""
        body = aiohttp.FormData([item for item in self.fields if item[0] not in typed])
        for name, value in typed.items():
            body.add_field(name, value, filename="upload.bin" if isinstance(value, bytes) else None)
        return await _show(self.session, "POST", self.address, body)


async def _show(session: aiohttp.ClientSession, method: str, address: str, body: object = None) -> ShownPage:
    async with session.request(method, address, data=body) as response:
        return ShownPage(session, response.status, response.url.path, await response.text())


async def visit(session: aiohttp.ClientSession, address: str) -> ShownPage:
    return await _show(session, "GET", address)


async def sign_in_at(page: ShownPage, user: str) -> ShownPage:
    return await page.form("/login").send(user=user, key=PASSWORD)


@asynccontextmanager
async def open_person(url: str, user: str) -> AsyncIterator[aiohttp.ClientSession]:
    """A signed-in session with the headers of a browser."""
    jar = aiohttp.CookieJar(unsafe=True)
    async with aiohttp.ClientSession(url, cookie_jar=jar, headers={"Accept": "text/html"}) as session:
        await sign_in_at(await visit(session, "/login"), user)
        yield session
