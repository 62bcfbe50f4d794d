"""The target `smtp`: hands each mail to a server, unless that refuses one of the recipients."""

import asyncio
import base64
import re
import socket
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from typing import Final

from aiosmtplib import SMTP, SMTPAuthenticationError, SMTPException, SMTPResponse, SMTPResponseException
from esb_plugins.adapters.mail.compose import Composer, Mail
from esb_plugins.adapters.mail.oauth import TokenLogin, token_login
from esb_plugins.adapters.mail.options import SmtpTarget
from esb_plugins.adapters.mail.partly_sent import PartlySent
from msgspec import Struct

from esb import (
    ClientPool,
    Context,
    Delivery,
    DeliveryError,
    Loan,
    MaybeSent,
    PoolServer,
    Receipt,
    Rejected,
    Throttled,
    Tls,
    Unauthorized,
    Unavailable,
    access_token,
    check_egress,
    connect_socket,
    describe,
    one_line,
    unreachable,
)

THREAD_BYTES: Final = 100_000
"""Larger bodies are encoded in a thread."""
MAX_ENCODING: Final = 2
"""Such bodies that are read and encoded at a time: that takes four times their size."""
POOL_SIZE: Final = 20
"""Exchange allows so many connections from one address."""
QUIT_TIMEOUT_S: Final = 1.0
_LOGIN_CODES: Final = (530, 534, 535, 538)
"""RFC 4954, 6."""
_SENDER_QUOTA: Final = re.compile(
    r"SubmissionQuotaExceeded|STOREDRV\.Submission\.Exception:QuotaExceeded|^5\.(1\.90|4\.5|7\.23[236])\b"
)
"""Microsoft 365 and Gmail answer 5xx when the account has used up its quota. The same mail is accepted later."""
QUOTA_PAUSE_S: Final = 600.0
_TOO_MANY_RECIPIENTS: Final = (452, 552)
"""RFC 5321, 4.5.3.1.10."""
_MAY_REPEAT: Final = "; an earlier attempt has broken off, so some recipients may have it twice"
_CLOSING: Final = 421
_LOGGED_IN = 235
_CHALLENGE = 334
_SEND_CONTENT = 354


class Envelope(Struct, frozen=True):
    """The server's answers to the recipients of one transaction. The `remaining` ones need a further transaction."""

    refused: Mapping[str, SMTPResponse]
    remaining: Sequence[str] = ()


class MailSender:
    """The target `smtp`: composes a mail for each delivery, and sends it on a pooled connection.

    A connection on which a mail was accepted is used again, also by other targets with the same login.
    """

    def __init__(self, options: SmtpTarget, context: Context) -> None:
        self._options = options
        self._context = context
        self._server = options.server()
        self._composer = Composer(options, context.id_header, options.read_files(context))
        self._pool = ClientPool(context, self._session, server=_pool_server(options, context))
        self._encoding = asyncio.Semaphore(MAX_ENCODING)
        self._partly_sent = PartlySent(context)

    async def __aenter__(self) -> MailSender:
        await self._pool.__aenter__()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._pool.__aexit__(*error)

    async def deliver(self, delivery: Delivery) -> Receipt:
        """Sends a delivery as a mail, and returns when the server has accepted it for all recipients. Raises
        DeliveryError.
        """
        with delivery.exchange.before_sending():
            mail = await self._compose(delivery)
            envelope = {"From": mail.sender, "To": ", ".join(mail.recipients), "Message-ID": mail.message_id}
            delivery.exchange.request(self._options.smtp, envelope, has_body=self._options.uses_body)
            await self._partly_sent.load(delivery)
        may_repeat = delivery.maybe_sent and not self._partly_sent.count_reached(delivery, mail.recipients)
        try:
            answer = await self._send_to_all(delivery, mail)
        except DeliveryError as error:
            reached = self._partly_sent.count_reached(delivery, mail.recipients)
            if not reached:
                raise
            share = f"only {reached} of the {len(mail.recipients)} recipients have got the mail"
            raise MaybeSent(f"{share}, because {self._server} takes no more at once. Then: {error}") from error
        lacking = f"; no attachment for cid:{one_line(', '.join(mail.lacking), 200)}" if mail.lacking else ""
        repeated = _MAY_REPEAT if may_repeat and len(mail.recipients) > 1 else ""
        return Receipt(note=_answer_text(answer) + lacking + repeated)

    async def _send_to_all(self, delivery: Delivery, mail: Mail) -> SMTPResponse:
        """Sends a mail in as many transactions as the server demands, and returns its last answer.

        The recipients of each but the last are recorded, so that a retry can leave them out.
        """
        recipients: Sequence[str] = mail.recipients[self._partly_sent.count_reached(delivery, mail.recipients) :]
        while True:
            answer, remaining = await self._send_once(delivery, mail, recipients)
            if not remaining:
                await self._partly_sent.forget(delivery)
                return answer
            await self._partly_sent.record(delivery, mail.recipients[: -len(remaining)])
            recipients = remaining

    async def _send_once(
        self, delivery: Delivery, mail: Mail, recipients: Sequence[str]
    ) -> tuple[SMTPResponse, Sequence[str]]:
        """Sends a mail in one transaction. Returns the answer, and the recipients that have not fitted into it."""
        while True:
            answer = None
            async with self._pool.borrow(delivery) as loan:
                try:
                    envelope = await self._begin(loan, mail, recipients)
                    if envelope is not None:
                        delivery.exchange.is_unsent = False
                        answer = await self._send_content(loan.client, mail)
                        return answer, envelope.remaining
                finally:
                    if answer is None:  # a QUIT might become a part of the mail
                        _abort(loan.client)

    async def _compose(self, delivery: Delivery) -> Mail:
        uses_body = self._options.uses_body
        if uses_body and delivery.size > self._options.max_body:
            raise Rejected(f"the body has over {self._options.max_body} (option max_body)", code="D442")
        if (size := self._composer.size(delivery)) > self._options.max_body:
            raise Rejected(f"the attachments have over {self._options.max_body} (option max_body)", code="D442")
        try:
            if size <= THREAD_BYTES:
                return self._composer.compose(delivery, await delivery.body() if uses_body else b"")
            async with self._encoding:
                body = await delivery.body() if uses_body else b""
                mail: Mail = await self._context.thread(self._composer.compose, delivery, body)
        except ValueError as error:
            raise Rejected(f"no mail can be made of it: {error}", code="D442") from error
        return mail

    async def _begin(self, loan: Loan[SMTP], mail: Mail, recipients: Sequence[str]) -> Envelope | None:
        """Sends the envelope. Returns None for a connection that the server has given up meanwhile, or whose login
        has ended."""
        try:
            return await self._send_checked_envelope(loan.client, mail, recipients)
        except (Unauthorized, SMTPException, OSError) as error:
            loan.discard(is_dead=not isinstance(error, (Unauthorized, SMTPResponseException)))
            if not loan.is_new:
                return None
            if isinstance(error, Unauthorized):
                raise
            reason = f"{self._server}: {_reason(error)}; nothing was sent"
            if isinstance(error, SMTPResponseException) and error.code == _CLOSING:
                refusal = Throttled(reason)
                refusal.is_about_caller = True  # the service is not available, whatever the mail is (RFC 5321, 4.2.3)
                raise refusal from error
            raise Unavailable(reason) from error

    async def _send_checked_envelope(self, client: SMTP, mail: Mail, recipients: Sequence[str]) -> Envelope:
        """Sends the envelope for the first of these recipients. Raises DeliveryError if the server refuses one.

        Before the first transaction of a mail, the recipients of the later ones are tried too, without any content.
        """
        is_first = len(recipients) == len(mail.recipients)
        envelope = await self._send_envelope(client, mail, recipients)
        refused = dict(envelope.refused)
        if is_first and envelope.remaining:
            while envelope.remaining:
                await client.rset()
                envelope = await self._send_envelope(client, mail, envelope.remaining)
                refused.update(envelope.refused)
            await client.rset()
            envelope = await self._send_envelope(client, mail, recipients)
            refused.update(envelope.refused)
        if refused:
            stops_others = is_first and len(refused) < len(recipients)
            others = ", so that no recipient got the mail in this attempt" if stops_others else ""
            worst = max(refused.values(), key=lambda answer: answer.code)
            evidence = "\n".join(f"{recipient}: {_answer_text(answer)}" for recipient, answer in refused.items())
            raise self._refusal(f"{len(refused)} of the recipients{others}", worst, evidence)
        return envelope

    async def _send_envelope(self, client: SMTP, mail: Mail, recipients: Sequence[str]) -> Envelope:
        """Begins a transaction, and names recipients until the server has too many.

        The same codes can mean a full mailbox. That shows when the recipient is the first of the next transaction.
        """
        size = [b"SIZE=%d" % len(mail.content)] if client.supports_extension("size") else []
        answer = await client.execute_command(b"MAIL", f"FROM:<{mail.sender}>".encode(), *size)
        if not _is_accepted(answer):
            raise self._refusal("the sender of the mail", answer)
        refused: dict[str, SMTPResponse] = {}
        for index, recipient in enumerate(recipients):
            answer = await client.execute_command(b"RCPT", f"TO:<{recipient}>".encode())
            if answer.code in _TOO_MANY_RECIPIENTS and index > len(refused):
                return Envelope(refused, remaining=recipients[index:])
            if not _is_accepted(answer):
                refused[recipient] = answer
        return Envelope(refused)

    async def _send_content(self, client: SMTP, mail: Mail) -> SMTPResponse:
        try:
            return await _send_data(client, mail.content)
        except SMTPResponseException as error:
            if 400 <= error.code < 600:
                raise self._refusal("the mail", SMTPResponse(error.code, error.message)) from error
            raise MaybeSent(f"the answer of {self._server} cannot be read: {_reason(error)}") from error
        except (SMTPException, OSError) as error:
            raise MaybeSent(f"{self._server} gave no answer: {_reason(error)}", code="D453") from error

    def _refusal(self, subject: str, answer: SMTPResponse, evidence: str = "") -> DeliveryError:
        """Returns the delivery error for a refusing SMTP answer: Throttled, Unauthorized, Rejected or Unavailable."""
        text = f"{self._server} refused {subject}, with {answer.code}"
        words = evidence or _answer_text(answer)
        if answer.code >= 500 and _is_about_quota(answer, is_about_recipient=bool(evidence)):
            return Throttled(text, after=QUOTA_PAUSE_S, evidence=words).quoting(words)
        kind = Unauthorized if answer.code in _LOGIN_CODES else Rejected if answer.code >= 500 else Unavailable
        return kind(text, evidence=words).quoting(words)

    @asynccontextmanager
    async def _session(self) -> AsyncIterator[SMTP]:
        client = await self._connect()
        try:
            yield client
            with suppress(SMTPException, OSError):
                async with asyncio.timeout(QUIT_TIMEOUT_S):
                    await client.quit()
        finally:
            _abort(client)

    async def _connect(self) -> SMTP:
        """Connects, starts TLS and logs in. Raises Unavailable or Unauthorized."""
        options = self._options
        server = self._server
        tls = self._options.tls or Tls()
        check_egress(server.host, server.port)
        client = SMTP(
            local_hostname=options.helo or socket.gethostname(),
            timeout=None,
            use_tls=server.security == "tls",
            start_tls=False,
            tls_context=None if server.security == "none" else tls.client(self._context.folder),
            hostname=tls.server_name or server.host,
        )
        token = "" if self._context.auth is None else await access_token(self._context, options.tls)
        try:
            async with asyncio.timeout(options.connect):
                await self._greet(client)
                await (self._log_in_by_token(client, token) if token else self._log_in(client))
        except BaseException as error:
            _abort(client)
            if isinstance(error, (SMTPException, OSError)):
                raise self._not_connected(error) from error
            raise
        return client

    async def _greet(self, client: SMTP) -> None:
        server = self._server
        await client.connect(sock=await connect_socket(server.host, server.port))
        try:
            await client.ehlo()
        except SMTPResponseException:
            await client.helo()
        if server.security == "starttls":
            if not client.supports_extension("starttls"):
                raise Unavailable(
                    f"{server} offers no STARTTLS. To send without TLS, write starttls = false", code="D413"
                )
            await client.starttls()
            await client.ehlo()

    async def _log_in(self, client: SMTP) -> None:
        user = self._options.user
        password = self._options.password
        if user is None or password is None:
            return
        if not client.supported_auth_methods:
            raise Unauthorized(f"{self._server} offers no login by PLAIN, LOGIN or CRAM-MD5")
        try:
            await self._send_password(client, user, self._context.secret(password))
        except SMTPResponseException as error:
            kind = Unauthorized if error.code >= 500 else Unavailable
            raise kind(f"{self._server} refused the login of {user}: {_reason(error)}") from None

    async def _send_password(self, client: SMTP, user: str, password: str) -> None:
        """Logs in with the password by each offered mechanism in turn, because a server may offer one that does not
        work.

        Once one has worked, no other is tried: each refusal counts against the account.
        """
        key = ("smtp mechanisms", str(self._server), user)
        proven: set[str] = await self._context.shared(key, lambda: nullcontext(set()))
        calls = {"cram-md5": client.auth_crammd5, "plain": client.auth_plain, "login": client.auth_login}
        offered = [name for name in calls if name in client.supported_auth_methods]
        mechanisms = [name for name in offered if name in proven] or offered
        for name in mechanisms:
            try:
                await calls[name](user, password)
            except SMTPAuthenticationError:
                if name == mechanisms[-1]:
                    raise
            else:
                proven.add(name)
                return

    async def _log_in_by_token(self, client: SMTP, token: str) -> None:
        """Logs in with an OAuth 2 token, and raises Unauthorized or Unavailable if it is refused.

        A refused token is discarded, so that the next attempt has a new one.
        """
        user = self._options.user or ""
        auth = self._context.auth
        login = token_login([name.upper() for name in client.server_auth_methods], self._server, user, token)
        answer = await _authenticate(client, login)
        if answer.code != _LOGGED_IN and auth is not None:
            auth.invalidate_token()
            kind = Unauthorized if answer.code >= 500 else Unavailable
            reason = _answer_text(SMTPResponse(answer.code, login.redact(answer.message)))
            raise kind(f"{self._server} refused the token of {user}: {reason}")

    def _not_connected(self, error: Exception) -> Unavailable:
        """Returns the Unavailable error for a failed connection, by its cause: the library wraps errors of network and
        TLS.
        """
        cause = error.__cause__ if isinstance(error, SMTPException) else error
        if isinstance(cause, OSError) and not isinstance(cause, SMTPException):
            return unreachable(cause, str(self._server), self._options.connect, host=self._server.host)
        return Unavailable(f"{self._server} takes no mail: {_reason(error)}")

    async def check_connection(self) -> str:
        """Tests the server and the login on a new connection, and describes the result.

        A connection of the pool says nothing about today's password.
        """
        async with self._session():
            return f"{self._server} takes connections" + (" and the login" if self._options.user else "")


def _pool_server(options: SmtpTarget, context: Context) -> PoolServer:
    """Describes the mail server and the login by which targets share a connection pool.

    A target with `auth` shares nothing, because each has its own client for tokens.
    """
    server = options.server()
    login = (options.user, options.password, None if context.auth is None else context.name)
    tls = None if options.tls is None else (options.tls, context.folder)
    key = ("smtp", server, login, tls, options.helo, options.connect)
    return PoolServer(key=key, title=f"smtp://{server}", limit=POOL_SIZE, address=(server.host, server.port))


def _abort(client: SMTP) -> None:
    if client.transport is not None:
        client.transport.abort()  # type: ignore[attr-defined]
    client.close()


async def _authenticate(client: SMTP, login: TokenLogin) -> SMTPResponse:
    answer = await client.execute_command(b"AUTH", login.mechanism.encode())
    for response in (login.response, login.abort):
        if answer.code == _CHALLENGE:
            answer = await client.execute_command(base64.b64encode(response))
    return answer


async def _send_data(client: SMTP, content: bytes) -> SMTPResponse:
    """Sends content whose lines all end in CRLF. The library's `data` would copy a large mail line by line."""
    if len(content) <= THREAD_BYTES:
        return await client.data(content)
    answer = await client.execute_command(b"DATA")
    if answer.code == _SEND_CONTENT and client.protocol is not None:
        client.protocol.write(content.replace(b"\r\n.", b"\r\n.."))
        answer = await client.execute_command(b".")
        if answer.code == 250:
            return answer
    raise SMTPResponseException(answer.code, answer.message)


def _is_about_quota(answer: SMTPResponse, *, is_about_recipient: bool) -> bool:
    """Whether an SMTP refusal says that the sender's account has used up its quota.

    With 554 5.2.2 for the mail as a whole, the full mailbox is the sender's own.
    """
    is_full = answer.code == 554 and answer.message.startswith("5.2.2") and not is_about_recipient
    return is_full or bool(_SENDER_QUOTA.search(answer.message))


def _is_accepted(answer: SMTPResponse) -> bool:
    """Whether an SMTP answer is a success. Raises SMTPResponseException for 421, with which the server hangs up."""
    if answer.code == _CLOSING:
        raise SMTPResponseException(answer.code, answer.message)
    return 200 <= answer.code < 300


def _answer_text(answer: SMTPResponse | SMTPResponseException) -> str:
    return one_line(f"{answer.code} {' '.join(answer.message.encode(errors='replace').decode().split())}", 500)


def _reason(error: BaseException) -> str:
    return _answer_text(error) if isinstance(error, SMTPResponseException) else describe(error)


def open_target(options: SmtpTarget, context: Context) -> AbstractAsyncContextManager[MailSender]:
    options.check()
    options.check_login(context)
    return MailSender(options, context)


async def probe(options: SmtpTarget, context: Context) -> str:
    """Connects and logs in, and sends no mail."""
    async with open_target(options, context) as sender:
        return await sender.check_connection()
