"""The login with a token of OAuth 2, for IMAP and SMTP: XOAUTH2, and OAUTHBEARER of RFC 7628. Pure functions."""

import base64
from collections.abc import Collection

from esb_plugins.adapters.mail.options import Server
from msgspec import Struct

from esb import SentSecrets, Unauthorized


class TokenLogin(Struct, frozen=True):
    """The messages of a SASL login with an OAuth 2 token.

    `response` is sent after the server's first challenge: a token is too long for the line of the command. A server
    refuses it with a second challenge, and gives its error after `abort`.
    """

    mechanism: str
    response: bytes
    abort: bytes
    token: str

    def redact(self, answer: str) -> str:
        """An answer of the server without the token, which some repeat."""
        return SentSecrets(base64.b64encode(self.response).decode(), self.token).hide(answer)


def token_login(offered: Collection[str], server: Server, user: str, token: str) -> TokenLogin:
    """Builds the XOAUTH2 or OAUTHBEARER login for a token. Raises Unauthorized if the server offers neither.

    `offered` are the server's mechanisms in capitals.
    """
    bearer = f"auth=Bearer {token}\1\1"
    if "XOAUTH2" in offered:
        return TokenLogin("XOAUTH2", f"user={user}\1{bearer}".encode(), b"", token)
    if "OAUTHBEARER" in offered:
        name = user.replace("=", "=3D").replace(",", "=2C")
        response = f"n,a={name},\1host={server.host}\1port={server.port}\1{bearer}"
        return TokenLogin("OAUTHBEARER", response.encode(), b"\1", token)
    raise Unauthorized(f"{server} offers no login by XOAUTH2 or OAUTHBEARER. Write password in place of auth")
