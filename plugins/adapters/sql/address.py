"""Reads the address of a database. Pure functions."""

import re
from typing import Final, Literal
from urllib.parse import unquote, urlsplit

from msgspec import Struct

from esb import OptionError

Kind = Literal["postgresql", "mariadb", "sqlite", "odbc"]

_SCHEMES: Final[frozendict[str, Kind]] = frozendict(
    postgresql="postgresql",
    postgres="postgresql",
    mariadb="mariadb",
    mysql="mariadb",
    sqlite="sqlite",
    odbc="odbc",
)
_HINT: Final = (
    'write "postgresql://USER@HOST/NAME", "mariadb://USER@HOST/NAME" or "sqlite:///FILE". '
    'For SQL Server, Oracle and other databases, write "odbc:DSN=NAME"'
)
_ODBC_PASSWORD: Final = re.compile(
    r"(?:^|;)\s*(?:pwd|password)\s*=\s*(?:\{(?P<braced>(?:[^}]|\}\})*)\}|(?P<plain>[^;]*))", re.IGNORECASE
)
_URL_PASSWORD: Final = re.compile(r"(?P<user>//[^/:]*):(?P<password>[^/]*)(?=@)")


class Address(Struct, frozen=True):
    """The parsed address of a database.

    `name` is the name of the database, the file of SQLite, or the connection string of ODBC. A `host` that begins with
    a slash is the path of a local socket.
    """

    kind: Kind
    name: str
    host: str = ""
    port: int = 0
    user: str = ""

    @property
    def is_remote(self) -> bool:
        """Whether the address names a host on the network."""
        return bool(self.host) and not self.host.startswith("/")

    def __str__(self) -> str:
        if self.kind == "odbc":
            return "the ODBC database"  # a connection string may have tokens under any name
        return f"{self.host}:{self.port}/{self.name}" if self.host else self.name


def kind_of(url: str) -> Kind | None:
    """Returns the kind of database that the URL's scheme names, or None for an unknown scheme."""
    return _SCHEMES.get(url.partition(":")[0].lower())


def parse_address(url: str) -> Address:
    """Parses the value of the option `sql`, and raises OptionError if it is invalid or has a password.

    The message never repeats the address, which may have a password in it.
    """
    kind = kind_of(url)
    rest = url.partition(":")[2]
    if kind is None or not rest.strip("/") or (kind == "sqlite" and re.match("//[^/]", rest)):
        raise OptionError("sql", "this is not the address of a database", _HINT)
    if kind == "sqlite":
        return Address(kind, rest.removeprefix("///"))
    if kind == "odbc":
        if _ODBC_PASSWORD.search(rest):
            raise _password_error()
        return Address(kind, rest)
    return _server_address(kind, url)


def split_password(url: str) -> tuple[str, str | None]:
    """Returns an address without its password, and that password. Only an address in a secret may have one."""
    scheme, _, rest = url.partition(":")
    if kind_of(url) == "odbc":
        found = _ODBC_PASSWORD.search(rest)
        if found is None:
            return url, None
        password = found["plain"] if found["braced"] is None else found["braced"].replace("}}", "}")
        others = rest[: found.start()] + rest[found.end() :]
        return f"{scheme}:{others.removeprefix(';')}", password
    found = None if kind_of(url) == "sqlite" else _URL_PASSWORD.match(rest)
    if found is None:
        return url, None
    return f"{scheme}:{found['user']}{rest[found.end() :]}", unquote(found["password"])


def _server_address(kind: Kind, url: str) -> Address:
    try:
        parts = urlsplit(url)
        port = parts.port or (5432 if kind == "postgresql" else 3306)
    except ValueError:
        raise OptionError("sql", "the host or the port of the database is not valid", _HINT) from None
    if parts.password is not None:
        raise _password_error()
    if parts.query or parts.fragment:
        raise OptionError("sql", "the address of a database takes no parameters", "for TLS write tls = true")
    name = unquote(parts.path.removeprefix("/"))
    if not (parts.hostname and parts.username and name):
        raise OptionError("sql", "the address needs a user, a host and the name of the database", _HINT)
    return Address(kind, name, unquote(parts.hostname), port, unquote(parts.username))


def _password_error() -> OptionError:
    return OptionError("sql", "the address has a password in it", 'remove it, and write password = "secret:NAME"')
