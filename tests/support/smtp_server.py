"""aiosmtpd as the mail server of a test, on the test's own event loop."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from email import message_from_bytes, policy
from typing import Any

from aiosmtpd.smtp import SMTP, AuthResult


class Postbox:
    """`envelopes` are the accepted mails. `refusals` has the answer for a recipient, `answers` those for the next mails;
    "close" hangs up instead. Recipients beyond `most_recipients` get the answer `too_many`."""

    def __init__(self) -> None:
        self.port = 0
        self.logins = 0
        self.envelopes: list[Any] = []
        self.refusals: dict[str, str] = {}
        self.answers: list[str] = []
        self.most_recipients = 1000
        self.too_many = "452 4.5.3 Too many recipients"
        self.sessions: list[SMTP] = []

    def mail(self, number: int = -1) -> Any:
        return message_from_bytes(self.envelopes[number].content, policy=policy.default)

    async def handle_RCPT(self, server: SMTP, session: Any, envelope: Any, address: str, options: Any) -> str:
        if len(envelope.rcpt_tos) >= self.most_recipients:
            return self.too_many
        if address not in self.refusals:
            envelope.rcpt_tos.append(address)
        return self.refusals.get(address, "250 OK")

    async def handle_DATA(self, server: Any, session: Any, envelope: Any) -> str:
        answer = self.answers.pop(0) if self.answers else "250 Queued"
        if answer == "close":
            server.transport.abort()
        elif answer.startswith("250"):
            envelope.has_login = bool(session.authenticated)
            self.envelopes.append(envelope)
        return answer

    def hang_up(self) -> None:
        for session in self.sessions:
            if session.transport is not None:
                session.transport.abort()


@asynccontextmanager
async def smtp_server(
    *, starttls: ssl.SSLContext | None = None, tls: ssl.SSLContext | None = None, password: str = ""
) -> AsyncIterator[Postbox]:
    box = Postbox()

    def check_login(server: Any, session: Any, envelope: Any, mechanism: str, given: Any) -> AuthResult:
        box.logins += 1
        return AuthResult(success=given.password == password.encode(), handled=False)

    def session() -> SMTP:
        settings = {"tls_context": starttls, "require_starttls": True, "auth_require_tls": tls is None}
        box.sessions.append(SMTP(box, hostname="test", authenticator=check_login, **settings))
        return box.sessions[-1]

    server = await asyncio.get_running_loop().create_server(session, "127.0.0.1", 0, ssl=tls)
    box.port = server.sockets[0].getsockname()[1]
    try:
        yield box
    finally:
        server.close()
        box.hang_up()
        await asyncio.sleep(0)
