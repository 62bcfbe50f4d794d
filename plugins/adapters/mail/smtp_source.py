"""The source `smtp`: listens on a port, and answers 250 when all messages of a mail are stored."""

import asyncio
import hashlib
import hmac
import io
import logging
import socket
import ssl
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from fnmatch import fnmatchcase
from typing import Any, Final

from aiosmtpd.smtp import SMTP, AuthResult, Envelope, LoginPassword, Session
from esb_plugins.adapters.mail.extract import extract, whole_mail, with_members
from esb_plugins.adapters.mail.headers import UnreadableHeader
from esb_plugins.adapters.mail.options import MailContent, SmtpSource, refuse_auth
from esb_plugins.adapters.outcomes import result_or_raise
from msgspec.structs import replace

from esb import (
    Accept,
    Context,
    EsbError,
    Incoming,
    MessageError,
    OverLimit,
    Problem,
    ServerTls,
    TooManyRefusals,
    describe,
    one_line,
    split_address,
)

_END: Final = b"\r\n.\r\n"

# The library logs each line that it reads, with texts and logins in it.
logging.getLogger("mail.log").setLevel(logging.CRITICAL)

THREAD_BYTES: Final = 20_000
"""Larger mails are read in a thread."""
LARGE_BYTES: Final = 5_000_000
MAX_LARGE_MAILS: Final = 2
"""Mails of over `LARGE_BYTES` that are decoded and stored at a time."""
MAX_RECIPIENTS: Final = 100
MAX_LOGINS: Final = 5
EXCESS_BYTES: Final = 1_000_000
"""Bytes that are read beyond `max_body` before the connection is closed."""
GRACE_S: Final = 2.0
CERTIFICATE_CHECK_S: Final = 3600.0
_TOO_LARGE: Final = "552 5.3.4 The mail is too large"


class MailData:
    """Collects the content of a mail after the command DATA. aiosmtpd keeps each line as an object of its own, which
    takes four times the size of the mail. Keeps `max_bytes` at most. The first byte that it gets begins a line."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._content = io.BytesIO()
        self._size = 0
        self._held = b"\r\n"
        self._skipped = len(self._held)

    @property
    def is_too_large(self) -> bool:
        return self._size > self._max_bytes

    def feed(self, data: bytes) -> bytes | None:
        """Takes the next bytes of a mail. Returns the bytes behind the line that ends it, or None until that line
        comes.
        """
        data = self._held + data
        if (end := data.find(_END)) >= 0:
            self._keep(data[: end + 2])
            return data[end + len(_END) :]
        # The last line end is held back while the line behind it may still be the end, or begin with a dot.
        cut = data.rfind(b"\r", -len(_END))
        cut = len(data) if cut < 0 else cut
        cut = earlier if (earlier := data.find(b"\r\n.", -len(_END) + 1)) >= 0 else cut
        self._keep(data[:cut])
        self._held = data[cut:]
        return None

    def _keep(self, data: bytes) -> None:
        """Stores content, without the dot that the sender has put before a line that begins with one (RFC 5321,
        4.5.2).
        """
        if data:
            content = data.replace(b"\r\n.", b"\r\n")[self._skipped :]
            self._skipped = 0
            self._size += len(content)
            if not self.is_too_large:
                self._content.write(content)

    def content(self) -> bytes:
        return self._content.getvalue()


class MailPort:
    """The source `smtp`: an SMTP server that stores the messages of each mail before it confirms the mail.

    The methods `handle_*` are the hooks of aiosmtpd; they return the answer to the sender.
    """

    def __init__(self, options: SmtpSource, context: Context) -> None:
        self.options = options
        self.port = 0
        self._context = context
        self._port = options.port()
        self._content = MailContent.of(options)
        self._tls: ServerTls | None = None
        self._accept: Accept
        self._connections: set[_Connection] = set()
        self._storing: set[asyncio.Task[Any]] = set()
        self._large_mails = asyncio.Semaphore(MAX_LARGE_MAILS)
        self._problem = ""

    async def run(self, accept: Accept) -> None:
        """Listens for mail until it is cancelled. Raises OSError when the port or the certificate cannot be used."""
        self._accept = accept
        server = await self._listen()
        try:
            self.port = server.sockets[0].getsockname()[1]
            while True:
                self._update_health()
                await asyncio.sleep(CERTIFICATE_CHECK_S)
        finally:
            self.port = 0
            server.close()
            await self._end_connections()

    async def _listen(self) -> asyncio.Server:
        options = self.options
        context = self._context
        tls = self._tls = None if options.tls is None else options.tls.server(context.folder, context.clock)
        host, port = split_address(self._port.address)
        settings: dict[str, Any] = {"reuse_port": context.shares_ports or None}
        if tls is not None and options.has_implicit_tls:
            settings, tls = settings | {"ssl": tls.context()}, None
        return await asyncio.get_running_loop().create_server(
            lambda: _Connection(self, None if tls is None else tls.context()), host or None, port, **settings
        )

    async def _end_connections(self) -> None:
        """Ends all connections with 421, after a short wait in which the mails that are being stored get their
        response.
        """
        try:
            if self._storing:
                await asyncio.wait(self._storing, timeout=GRACE_S)
        finally:
            for connection in list(self._connections):
                connection.end("421 4.3.2 Stopping; try again later")
            await asyncio.gather(*self._storing, return_exceptions=True)
            await asyncio.sleep(0)

    def admit(self, connection: _Connection, host: str) -> bool:
        """Registers a new connection, or returns False if `allow`, `max_connections` or a stop refuses it."""
        if refusal := self._port.refusal(host, len(self._connections)):
            self.report(refusal)
        if refusal or not self.port:
            return False
        self._connections.add(connection)
        self._context.count_connections(1)
        return True

    def forget(self, connection: _Connection) -> None:
        if connection in self._connections:
            self._connections.remove(connection)
            self._context.count_connections(-1)

    def report(self, problem: str) -> None:
        """Shows a problem with a sender in the health of the source, until the next mail is accepted."""
        self._problem = problem
        self._update_health()

    def _update_health(self) -> None:
        problem = self._problem or ("" if self._tls is None else self._tls.warning())
        self._context.health("degraded" if problem else "up", problem)

    def check_login(self, server: Any, session: Session, envelope: Envelope, mechanism: str, given: Any) -> AuthResult:
        user = self.options.user
        password = self.options.password
        if user is None or password is None or not isinstance(given, LoginPassword):
            return AuthResult(success=False, handled=False)
        server.tried_user = given.login.decode("latin-1")
        is_right = hmac.compare_digest(given.password, self._context.secret(password).encode())
        if is_right and given.login == user.encode():
            return AuthResult(success=True)
        self.report(f"a login of {_host(session)} was refused")
        return AuthResult(success=False, handled=False)

    async def answer_login(self, session: Session, user: str, answer: str) -> str:
        """Reports a checked login to the bus, which may delay it, and returns the SMTP answer: 454 after too many
        refusals.
        """
        refusal = None if session.authenticated else Problem("A312", "the user or the password is wrong")
        try:
            await self._context.report_login(_host(session), refusal, user)
        except TooManyRefusals as error:
            session.authenticated = False
            return f"454 4.7.0 {error.code} Too many refused logins; try again later"
        return answer

    async def handle_MAIL(self, server: SMTP, session: Session, envelope: Envelope, sender: str, _: list[str]) -> str:
        if self.options.user is not None and not session.authenticated:
            self.report(f"a mail of {_host(session)} was refused: no login")
            return "530 5.7.0 Authentication required"
        envelope.mail_from = sender
        return "250 2.1.0 OK"

    async def handle_RCPT(self, server: SMTP, session: Session, envelope: Envelope, address: str, _: list[str]) -> str:
        patterns = self.options.recipients
        if patterns and not any(fnmatchcase(address.lower(), pattern.strip().lower()) for pattern in patterns):
            self.report(f"a mail of {_host(session)} was refused: {_clean(address)} is not in recipients")
            return "550 5.1.1 No such recipient here"
        if len(envelope.rcpt_tos) >= MAX_RECIPIENTS:
            return "452 4.5.3 Too many recipients"
        envelope.rcpt_tos.append(address)
        return "250 2.1.5 OK"

    async def handle_DATA(self, server: _Connection, session: Session, envelope: Envelope) -> str:
        server.received = 0
        if not server.complete(envelope):
            return _TOO_LARGE
        if not self.port:
            return "421 4.3.2 Stopping; try again later"
        task = asyncio.create_task(self._answer(session, envelope))
        self._storing.add(task)
        task.add_done_callback(self._storing.discard)
        answer = await asyncio.shield(task)  # the library cancels this call when the sender hangs up
        return one_line(answer, 400).encode("ascii", "replace").decode()

    async def handle_exception(self, error: Exception) -> str:
        """Answers an unexpected error. The library's own response is 500, after which the sender would not retry."""
        self.report(f"a mail was not received: {describe(error.__cause__ or error)}")
        return "451 4.3.0 Local error; try again later"

    async def _answer(self, session: Session, envelope: Envelope) -> str:
        """Stores a mail, and returns the SMTP answer: 250, 550 for an invalid mail, or 451 so that the sender tries
        again.
        """
        try:
            is_large = len(envelope.original_content or b"") > LARGE_BYTES
            async with self._large_mails if is_large else nullcontext():
                ids = await self._store(session, envelope)
        except OverLimit as error:
            return f"451 4.7.0 {error.code} Try again later"
        except Exception as error:  # decides the answer; after 451 the sender still has the mail
            code = error.code if isinstance(error, EsbError) else "E900"
            self.report(f"a mail of {_host(session)} was not accepted: {code} {describe(error)}")
            if not isinstance(error, (EsbError, OSError)):
                self._context.logger("mail").error("%s: error in its code", self._context.name, exc_info=error)
            return (
                f"550 5.6.0 {code} {error}" if isinstance(error, MessageError) else f"451 4.3.0 {code} Try again later"
            )
        if self._problem:
            self.report("")
        return f"250 2.0.0 Stored as {' '.join(ids[:5])}"

    async def _store(self, session: Session, envelope: Envelope) -> list[str]:
        raw = envelope.original_content or b""
        is_small = len(raw) <= THREAD_BYTES
        try:
            found = extract(raw, self._content) if is_small else await self._context.thread(extract, raw, self._content)
        except UnreadableHeader as error:  # the devices that write such headers do not read a refusal
            kept = replace(whole_mail(raw), problem=Problem(error.code, str(error)))
            return await self._store_messages(session, envelope, [kept])
        async with with_members(found, self._content, self._context) as messages:
            return await self._store_messages(session, envelope, messages)

    async def _store_messages(self, session: Session, envelope: Envelope, found: Sequence[Incoming]) -> list[str]:
        """Submits the messages of one mail to the bus, and returns their ids.

        A single invalid message refuses the mail; among several it is quarantined.
        """
        sender = _clean(envelope.mail_from or "").strip("<>")
        recipients = list(map(_clean, envelope.rcpt_tos))
        messages = [
            replace(
                message,
                about={**message.about, "mail_from": sender, "recipients": recipients, "peer": _host(session)},
                source_id=_source_id(message, number, recipients),
                caller=self.options.user or "",
                can_reject=len(found) == 1 and message.problem is None,
            )
            for number, message in enumerate(found)
        ]
        if messages[0].can_reject:
            return [(await self._accept(messages[0])).id]
        results = list(await self._accept.many(messages))
        limited = [at for at, result in enumerate(results) if isinstance(result, OverLimit)]
        if limited and limited[0] and messages[0].source_id is None:
            # A repeat would not be recognised: it would store the first messages again, and never the others.
            rest = await self._accept.many([replace(messages[at], urgent=True) for at in limited])
            for at, result in zip(limited, rest, strict=True):
                results[at] = result
        return [result_or_raise(result).id for result in results]


class _Connection(SMTP):
    """The SMTP connection of one sender: aiosmtpd's protocol, with limits for size and a cheaper way to collect a mail.

    `received` counts the bytes since its last mail: the library collects a line of any length. The content of a mail
    goes to a `MailData`, and the library gets only the line that ends it.
    """

    line_length_limit = 1_000_000  # RFC 5321 allows 1000, and many programs write more

    def __init__(self, port: MailPort, starttls: ssl.SSLContext | None) -> None:
        options = port.options
        super().__init__(
            port,
            data_size_limit=int(options.max_body),
            enable_SMTPUTF8=True,
            hostname=socket.gethostname(),
            ident="ESMTP esb",
            tls_context=starttls,
            require_starttls=options.require_tls,
            timeout=float(options.idle_timeout),
            auth_require_tls=starttls is not None,
            auth_exclude_mechanism=("LOGIN", "PLAIN") if options.user is None else None,
            authenticator=port.check_login,
            command_call_limit={"AUTH": MAX_LOGINS, "*": 1 << 60},
            loop=asyncio.get_running_loop(),
        )
        self.received = 0
        self.tried_user: str | None = None
        self._port = port
        self._tail = b""
        self._arriving: MailData | None = None
        self._arrived: MailData | None = None

    def connection_made(self, transport: Any) -> None:
        if self.session is not None or self._port.admit(self, (transport.get_extra_info("peername") or ("::",))[0]):
            super().connection_made(transport)  # it is called again after STARTTLS
        else:
            transport.write(b"421 4.7.0 This connection is not accepted\r\n")
            transport.close()

    def data_received(self, data: bytes) -> None:
        self.received += len(data)
        if self.received > self._port.options.max_body + EXCESS_BYTES:
            self._note_size()
            self.end(_TOO_LARGE)
        elif self.session is not None:
            commands = self._without_content(data)
            if commands:
                self._tail = (self._tail + commands[-2:])[-2:]
                super().data_received(commands)

    def _without_content(self, data: bytes) -> bytes:
        """Diverts the content of an arriving mail to `MailData`, and returns the bytes that the library is to get."""
        if self._arriving is None:
            return data
        if (rest := self._arriving.feed(data)) is None:
            return b""
        self._arrived, self._arriving = self._arriving, None
        return b".\r\n" + rest

    def complete(self, envelope: Envelope) -> bool:
        """Adds the collected content to the lines that came before the answer 354. False when the mail is too large."""
        data, self._arrived, self._arriving = self._arrived, None, None
        if data is None:
            return True
        envelope.original_content = (envelope.original_content or b"") + data.content()
        return not data.is_too_large and len(envelope.original_content) <= self._port.options.max_body

    def eof_received(self) -> bool:
        if self.session is not None:
            super().eof_received()
        return False

    def connection_lost(self, error: Exception | None) -> None:
        self._port.forget(self)
        self._arriving = self._arrived = None
        if self.session is not None:
            super().connection_lost(error)

    async def push(self, status: Any) -> None:
        """Sends an answer to the sender. It first reports a login, and after a 354 begins to collect the mail."""
        if self.tried_user is not None and self.session is not None:
            user, self.tried_user = self.tried_user, None
            status = await self._port.answer_login(self.session, user, status)
        if isinstance(status, str) and status.startswith("552"):
            self._note_size()
            self.received = 0
        begins_content = isinstance(status, str) and status.startswith("354") and self._tail == b"\r\n"
        self._arriving = MailData(self._port.options.max_body) if begins_content else None
        self._arrived = None
        await super().push(status)

    def _note_size(self) -> None:
        host = "a sender" if self.session is None else _host(self.session)
        self._port.report(f"a mail of {host} was refused: it has over {self._port.options.max_body} (option max_body)")

    def end(self, answer: str) -> None:
        transport: Any = self.transport
        if transport is not None and not transport.is_closing():
            transport.write(answer.encode() + b"\r\n")
            transport.abort()


def _source_id(message: Incoming, number: int, recipients: Sequence[str]) -> str | None:
    """Returns a message's deduplication id, which recognises a mail that comes again because our answer was lost.

    Some devices use one Message-ID for all their mails, so that more must be equal. Without a Message-ID there is no
    id: two equal mails are two mails.
    """
    unreadable = message.about.get("unreadable", {})
    if not message.about.get("message_id") and "message_id" not in unreadable:
        return None
    facts = [message.about.get(name) for name in ("message_id", "date", "from", "subject", "name", "sha256")]
    return hashlib.sha256(repr([*facts, *unreadable.items(), number, sorted(recipients)]).encode()).hexdigest()


def _host(session: Session) -> str:
    return str((session.peer or ("",))[0])


def _clean(address: str) -> str:
    return one_line(address.encode(errors="replace").decode(), 300)


def open_source(options: SmtpSource, context: Context) -> AbstractAsyncContextManager[MailPort]:
    options.check()
    refuse_auth(context)
    return nullcontext(MailPort(options, context))
