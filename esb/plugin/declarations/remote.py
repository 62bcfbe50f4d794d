"""The declaration of a system that a component connects to."""

from typing import Final, Literal
from urllib.parse import urlsplit

from msgspec import Struct
from msgspec.structs import replace

_PLAIN_PORTS: Final = {"http": 80, "amqp": 5672, "smtp": 25, "ldap": 389, "postgresql": 5432, "postgres": 5432}
_TLS_PORTS: Final = frozendict({"https": 443, "amqps": 5671, "smtps": 465, "ldaps": 636})
_ENCRYPTED_SCHEMES: Final = frozenset({*_TLS_PORTS, "mqtts", "stomps", "imaps", "ftps", "sftp", "wss", "rediss"})


class Remote(Struct, frozen=True):
    """A system that a component connects to. `host` is "" when it is not known before the connection. `is_encrypted`:
    nobody on the way can read the connection. `option` has the address; "" is the main option.

    `login` says what logs in there: the `"secrets"` among the options and `auth`, only a `"proof"` of them such as a
    signature, or `"always"` something worth protecting. `hides_messages`: they are unreadable even without TLS.
    """

    host: str
    port: int = 0
    is_encrypted: bool = False
    option: str = ""
    login: Literal["secrets", "proof", "always"] = "secrets"
    hides_messages: bool = False

    @classmethod
    def of_url(cls, url: str, option: str = "") -> Remote:
        """Returns the server of a URL.

        Its host is "" when the URL is not valid, or has a placeholder in host or port.
        """
        scheme = url.partition(":")[0].strip().lower()
        try:
            parts = urlsplit(url.strip())
            host = parts.hostname or ""
            port = parts.port or _TLS_PORTS.get(scheme) or _PLAIN_PORTS.get(scheme, 0)
        except ValueError:
            host = ""
            port = 0
        is_encrypted = scheme in _ENCRYPTED_SCHEMES
        return cls(host="" if "{" in host else host, port=port, is_encrypted=is_encrypted, option=option)

    @classmethod
    def of_proxy(cls, url: str | None) -> list[Remote]:
        """Returns the server of the option `proxy`, if there is one.

        It gets only the option `proxy_login`. The server behind it decides whether the messages can be read.
        """
        if url is None:
            return []
        return [replace(cls.of_url(url, "proxy"), hides_messages=True)]

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host or "an unknown host"
        return f"{host}:{self.port}" if self.port else host
