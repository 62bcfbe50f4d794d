"""The URL of a folder on a server, and paths on that server."""

import posixpath
from functools import lru_cache
from typing import Final
from urllib.parse import unquote, urlsplit

from msgspec import Struct

from esb import OptionError

DEFAULT_PORTS: Final = frozendict({"sftp": 22, "ftp": 21, "ftps": 21, "smb": 445})
IMPLICIT_TLS_PORT: Final = 990
SMB_HINT: Final = """write "smb://SERVER/SHARE/FOLDER", and user = 'DOMAIN\\NAME' beside it"""


class Address(Struct, frozen=True):
    """The parsed URL of a folder on a server.

    `folder` is absolute, or begins with `~`, the folder in which the user is after the login. A local folder has the
    scheme "file", and its path in place of a host.
    """

    scheme: str
    user: str
    host: str
    port: int
    folder: str

    @property
    def server(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def share(self) -> str:
        """The first name of the folder: the share of SMB, or the bucket of S3."""
        return self.folder.partition("/")[2].partition("/")[0]

    def folded(self, path: str) -> str:
        """Returns a path in the form in which the server compares it: in lower case for SMB, else unchanged."""
        return path.lower() if self.scheme == "smb" else path

    def __str__(self) -> str:
        if self.scheme == "file":
            return self.host
        if self.scheme == "s3":
            return f"s3:/{self.folder}"
        return f"{self.scheme}://{self.user}@{self.server}/{self.folder.lstrip('/')}"


@lru_cache(2048)
def parse_address(url: str, schemes: tuple[str, ...], *, implicit: bool = False, user: str = "") -> Address:
    """Parses and checks the URL of a folder on a server.

    `user` is used when the URL has none. Raises OptionError, which never repeats the URL: it could contain a password.
    """
    hint = SMB_HINT if schemes == ("smb",) else f'write "{schemes[0]}://USER@HOST/FOLDER"'
    try:
        parts = urlsplit(url, allow_fragments=False)
        port = parts.port
    except ValueError:
        raise OptionError("url", "the host or the port of the URL is not valid", hint) from None
    if parts.password is not None:
        raise OptionError("url", "the URL contains a password", 'write password = "secret:NAME" beside it')
    if parts.scheme not in schemes or not parts.hostname or port == 0:
        raise OptionError("url", f"this is not the URL of a folder on an {schemes[0].upper()} server", hint)
    if not (parts.username or user):
        raise OptionError("url", "the URL has no user", hint)
    user, path = unquote(parts.username or "") or user, unquote(parts.path)
    if "?" in url or "*" in path:
        raise OptionError("url", "the URL must end with a folder", "for a source, write the pattern of names in match")
    if ".." in path.split("/") or not (url + user + path).isprintable():
        raise OptionError("url", "the URL cannot contain .. or control characters", hint)
    folder = posixpath.normpath("/" + path.lstrip("/")) if path else "/~"
    port = port or (IMPLICIT_TLS_PORT if implicit else DEFAULT_PORTS[parts.scheme])
    return Address(parts.scheme, user, parts.hostname, port, folder[1:] if _is_in_home(folder[1:]) else folder)


def resolve(path: str, home: str, parent: str = "/") -> str:
    """The absolute form of a path that is absolute, begins with `~`, or counts from `parent`."""
    if _is_in_home(path):
        return posixpath.normpath(posixpath.join(home, path[2:]))
    return posixpath.normpath(posixpath.join(parent, path))


def is_relative(path: str) -> bool:
    return not path.startswith("/") and not _is_in_home(path)


def _is_in_home(path: str) -> bool:
    return path == "~" or path.startswith("~/")
