"""The login with a token: at Dovecot by IMAP, and at a scripted server by SMTP."""

import asyncio
import base64
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Any
from urllib.parse import parse_qs

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from esb_plugins.adapters.mail import IMAP_SOURCE, SMTP_TARGET
from esb_plugins.adapters.mail.oauth import token_login
from support.mails import mail_with
from support.plugin_context import FakeServices, make_context, options_of
from support.servers.dovecot import Dovecot, dovecot
from support.waiting import until

from esb import Delivery, OptionError, Unauthorized
from esb.testing.harness import open_harness

TOKEN = "good." + "x" * 1500
VALUES = {"from_": "a@example.org", "to": "b@example.org", "subject": "Order"}


class Tokens:
    """A login that has the next of its tokens after each refusal."""

    def __init__(self, *tokens: str) -> None:
        self.tokens = list(tokens)

    def set_token_client(self, post: Any) -> None:
        pass

    async def headers(self) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.tokens[0]}"}

    def invalidate_token(self) -> None:
        del self.tokens[0]


@pytest.fixture(scope="module")
def imap_server() -> Iterator[Dovecot]:
    more = f"auth_mechanisms = plain xoauth2 oauthbearer\npassdb {{\n driver = static\n args = password={TOKEN}\n}}"
    with dovecot(more) as started:
        yield started


@asynccontextmanager
async def scripted(greeting: bytes, answer: Any) -> AsyncIterator[int]:
    """Yields the port of a server that sends `answer(line)` for each line."""

    async def play(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(greeting + b"\r\n")
        try:
            async for line in reader:
                writer.write(reply + b"\r\n" if (reply := answer(line.strip())) else b"")
        except ConnectionError:
            pass
        finally:
            writer.close()

    async with await asyncio.start_server(play, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]


@pytest.mark.dovecot
@pytest.mark.parametrize(
    ("key", "grant"), [("secret", "client_credentials"), ("refresh_token", "refresh_token")], ids=["client", "refresh"]
)
async def test_a_mailbox_is_read_with_a_token_and_a_refused_token_is_replaced(
    imap_server: Dovecot, monkeypatch: Any, key: str, grant: str
) -> None:
    user, grants = imap_server.new_user(), []
    imap_server.put(user, mail_with({"a.csv": b"1"}))
    monkeypatch.setenv("MAIL_PASSWORD", "s3cret")

    async def give_token(request: Any) -> web.Response:
        grants.append(parse_qs(await request.text())["grant_type"][0])
        return web.json_response({"access_token": TOKEN if len(grants) > 1 else "revoked", "expires_in": 3600})

    async with RawTestServer(give_token) as tokens:
        config = IMAP_SOURCE.example.replace("imaps://mail.example.org", f"imap://127.0.0.1:{imap_server.port}")
        config = config.replace('"orders", password = "secret:mail"', f'"{user}", auth = "cloud", every = "50ms"')
        config += f'[auth.cloud]\noauth2 = "{tokens.make_url("/token")}"\nid = "esb"\n{key} = "secret:mail"\n'
        async with open_harness(config, sources=True) as bus:
            await until(lambda: bus.clock.advance(0.05) or bus.targets["out"].bodies, pause=0.05)
            assert bus.targets["out"].bodies == [b"1"] and grants == [grant] * 2


@pytest.mark.dovecot
async def test_oauthbearer_is_used_where_xoauth2_is_not_offered(imap_server: Dovecot, monkeypatch: Any) -> None:
    only = "esb_plugins.adapters.mail.mailbox.token_login"
    monkeypatch.setattr(only, lambda offered, *rest: token_login(set(offered) - {"XOAUTH2"}, *rest))
    options = options_of(IMAP_SOURCE, imap=f"imap://127.0.0.1:{imap_server.port}", user="u99")
    context = make_context(FakeServices(), auth=Tokens("revoked", TOKEN))
    with pytest.raises(Unauthorized, match="does not accept the login of u99"):
        await IMAP_SOURCE.probe(options, context)
    assert "takes the login" in await IMAP_SOURCE.probe(options, context)


@pytest.mark.parametrize(
    ("offered", "cause"),
    [(b"XOAUTH2", "The token gives no right to the mailbox jo"), (b"PLAIN", "offers no login by XOAUTH2")],
)
async def test_a_server_that_gives_no_mailbox_for_a_token_is_explained(offered: bytes, cause: str) -> None:
    def answer(line: bytes) -> bytes:
        tag, _, command = line.partition(b" ")
        if command == b"CAPABILITY":
            return b"* CAPABILITY IMAP4rev1 NAMESPACE AUTH=%s\r\n%s OK done" % (offered, tag)
        if command.startswith(b"AUTHENTICATE"):
            logins.append(tag)
            return b"+ "
        return tag + b" BAD User is authenticated but not connected." if command else logins[-1] + b" OK done"

    logins: list[bytes] = []
    async with scripted(b"* OK ready", answer) as port:
        options = options_of(IMAP_SOURCE, imap=f"imap://127.0.0.1:{port}", user="jo")
        with pytest.raises(Unauthorized, match=cause):
            await IMAP_SOURCE.probe(options, make_context(FakeServices(), auth=Tokens(TOKEN)))


class Submission:
    """Takes commands of 512 bytes at most, refuses a token with a challenge, and repeats the refused token."""

    def __init__(self, mechanism: bytes) -> None:
        self.mechanism, self.state, self.given, self.mails, self.has_login = mechanism, "", b"", 0, False

    def answer(self, line: bytes) -> bytes:
        state, self.state = self.state, ""
        if state == "data":
            self.state, self.mails = "" if line == b"." else state, self.mails + (line == b".")
            return b"" if self.state else b"250 Queued"
        if state == "token":
            self.given = base64.b64decode(line)
            self.has_login = self.given.endswith(f"\1auth=Bearer {TOKEN}\1\1".encode())
            self.state = "" if self.has_login else "refused"
            return b"235 OK" if self.has_login else b"334 e30="
        if state == "refused":
            return b"535 5.7.8 Not accepted: " + self.given.replace(b"\1", b" ")
        if line.startswith(b"EHLO"):
            return b"250-test\r\n250 AUTH PLAIN " + self.mechanism
        self.state = {b"AUTH " + self.mechanism: "token", b"DATA": "data"}.get(line, "")
        if not self.has_login and self.state != "token":
            return b"530 5.7.0 The login has ended"
        return (
            b"500 Too long" if len(line) > 510 else {"token": b"334 ", "data": b"354 Go on"}.get(self.state, b"250 OK")
        )


@pytest.mark.parametrize(("mechanism", "start"), [(b"XOAUTH2", b"user=a,b\1"), (b"OAUTHBEARER", b"n,a=a=2Cb,\1host=")])
async def test_a_mail_is_sent_with_a_token_also_after_a_refusal_and_after_its_end(
    mechanism: bytes, start: bytes
) -> None:
    server, context = Submission(mechanism), make_context(FakeServices(), auth=Tokens("revoked", TOKEN))
    delivery = Delivery(id="d", message_id="m", route="r", target="t", content=b"x", values=VALUES)
    async with scripted(b"220 test", server.answer) as port:
        given = {name.rstrip("_"): text for name, text in VALUES.items()}
        options = options_of(SMTP_TARGET, smtp=f"smtp://127.0.0.1:{port}", user="a,b", **given)
        async with SMTP_TARGET.open(options, context) as target:
            with pytest.raises(Unauthorized, match=r"refused the token of a,b: 535 .* auth=Bearer \*\*\*"):
                await target.deliver(delivery)
            for _ in range(2):
                await target.deliver(delivery)
                server.has_login = False
    assert server.mails == 2 and server.given.startswith(start)


@pytest.mark.parametrize(
    ("given", "auth", "cause"), [({}, None, "password is missing"), ({"password": "secret:p"}, Tokens(), "no effect")]
)
def test_a_mailbox_has_either_a_password_or_auth(given: dict[str, str], auth: Any, cause: str) -> None:
    options = options_of(IMAP_SOURCE, imap="imaps://host", user="u", **given)
    with pytest.raises(OptionError, match=cause):
        IMAP_SOURCE.check_files(options, make_context(FakeServices(), auth=auth))
