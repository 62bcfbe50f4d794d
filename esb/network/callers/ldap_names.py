"""Normalises user names and distinguished names, so that the spellings which a directory takes for equal compare
equal.
"""

import re
import unicodedata
from typing import Final

_DN_TOKEN: Final = re.compile(rb"\\[0-9a-fA-F]{2}|\\.| *[,+=] *", re.DOTALL)


def account_key(typed: str) -> str:
    """Normalises a typed user name, so that the refused logins of all its spellings are counted together.

    Directories ignore capitals, blanks, accents, and the domain before or behind the name. Different people may have
    one key, so it is only good for delays.
    """
    name = unicodedata.normalize("NFKD", typed).rpartition("\\")[2].partition("@")[0]
    return "".join(filter(str.isalnum, name.casefold()))


def comparable_dn(name: str) -> str:
    """One spelling of a distinguished name: case, spaces around separators, and the form of an escape do not count."""

    def respell(found: re.Match[bytes]) -> bytes:
        token = found[0]
        if not token.startswith(b"\\"):
            return token.strip()
        byte = bytes.fromhex(token[1:].decode()) if len(token) == 3 else token[1:]
        return b"\\" + byte if byte in b",+=\\" else byte

    return _DN_TOKEN.sub(respell, name.strip().encode(errors="replace")).decode(errors="replace").lower()
