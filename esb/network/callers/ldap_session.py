"""The requests of a login to a directory. All calls block. It needs the extra ldap."""

import re
import ssl
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

import ldap3
from ldap3.utils.conv import escape_filter_chars
from msgspec import Struct

from esb.errors import Unavailable
from esb.network.callers.claims import is_caller_id
from esb.network.callers.ldap_names import comparable_dn
from esb.network.callers.provider import WrongLogin
from esb.network.ldap_connection import open_ldap

TIMEOUT_S: Final = 5
"""For the connection, and for each response."""
DN_ATTRIBUTES: Final = ("distinguishedName", "entryDN")
"""The attributes by which a filter finds an entry by its name: that of Active Directory, and that of RFC 5020."""
_SIZE_LIMIT = 4
_REFERRAL = 10
_NO_SUCH_OBJECT = 32
_CLOSED_ROOT: Final = (_SIZE_LIMIT, 11, _NO_SUCH_OBJECT, 50, 53)
"""The results of a search that the server's limits or access rules do not allow."""
_REFUSALS: Final = frozenset({19, 48, 49, 50, 53})
"""The results of a bind with a wrong password, or for an account that is locked or has none."""
_WINDOWS_CODE: Final = re.compile(r"\bdata ([0-9a-fA-F]{3})\b")
_ACCOUNT_STATES: Final = {
    "530": "may not sign in at this time",
    "531": "may not sign in from this machine",
    "532": "has a password that has expired",
    "533": "is disabled",
    "701": "has expired",
    "773": "must get a new password first",
    "775": "is locked",
}
"""Active Directory gives all these the result of a wrong password, and the code of Windows in its text."""


class DirectoryEntry(Struct, frozen=True):
    """An entry of an LDAP directory: its distinguished name, and its attributes by their names in lower case."""

    dn: str
    values: Mapping[str, Sequence[str]]

    def name(self, attributes: Sequence[str]) -> str:
        """Returns the person's canonical name in lower case, from the first of `attributes` that has a value.

        It is the same however the person has typed it. Raises Unavailable if there is none.
        """
        names = next((self.values[key] for key in map(str.lower, attributes) if self.values.get(key)), [""])
        if not is_caller_id(min(names)):
            fault = f"an entry has no name in {' or '.join(attributes)}"
            raise Unavailable(f"{fault}. Set caller_claim to the attribute that has the name")
        return min(names).lower()


class DirectorySession:
    """Runs the binds and searches of one login on an LDAP connection. It searches below `base`.

    Each method raises Unavailable for a result that says nothing about the person.
    """

    def __init__(self, connection: Any, base: str) -> None:
        self._connection = connection
        self._base = base

    def bind(self, name: str, password: str) -> None:
        """Logs in at the directory with a name and a password. Raises WrongLogin if they are refused.

        The password is sent as bytes, because ldap3 would change a text (SASLprep).
        """
        connection = self._connection
        connection.authentication = ldap3.SIMPLE
        connection.user = name
        connection.password = password.encode()
        if connection.bind(read_server_info=False):
            return
        if connection.result["result"] not in _REFUSALS:
            raise Unavailable(f"a bind has the result {connection.result['description']}")
        code = _WINDOWS_CODE.search(connection.result["message"] or "")
        state = _ACCOUNT_STATES.get(code[1].lower()) if code else None
        raise WrongLogin(f"the account {name} {state}" if state else "")

    def bind_account(self, name: str, password: str) -> None:
        """Logs in with the service account for searches. A refusal raises Unavailable, and not WrongLogin."""
        refused = "it refuses the user and password for its searches"
        if not password:
            raise Unavailable(refused)
        try:
            self.bind(name, password)
        except WrongLogin as error:
            raise Unavailable(f"{refused}: {error.reason}") from None

    def find_person(self, template: str, name: str, attributes: Sequence[str]) -> DirectoryEntry | None:
        """The entry of a name; None when there is none, or several."""
        query = template.replace("{user}", escape_filter_chars(name))
        asked = [*attributes, "memberOf", "objectSid", *DN_ATTRIBUTES]
        found = self._search(self._base, query, asked, most=2, tolerated=(_SIZE_LIMIT,))
        return found[0] if len(found) == 1 and self._connection.result["result"] == 0 else None

    def find_names(self, query: str) -> list[str]:
        return [item.dn for item in self._search(self._base, query, ["1.1"])]

    def read_all(
        self, root: str, names: Sequence[str], dn_attribute: str | None, attributes: Sequence[str]
    ) -> list[DirectoryEntry]:
        """The entries of these names below `root`, without those of other servers. One search finds them by their
        `dn_attribute`. Entries that the server's limits or access rules hide from it are read one by one."""
        found = []
        if dn_attribute is not None:
            found = self._search(root, any_of([dn_attribute], names), attributes, tolerated=(_REFERRAL, *_CLOSED_ROOT))
            if self._connection.result["result"] == _REFERRAL:
                return []
        known = {comparable_dn(item.dn) for item in found}
        absent = (_REFERRAL, _NO_SUCH_OBJECT)
        for name in (name for name in names if comparable_dn(name) not in known):
            found += self._search(name, "(objectClass=*)", attributes, scope=ldap3.BASE, tolerated=absent)
        return found

    def _search(
        self,
        base: str,
        query: str,
        attributes: Sequence[str],
        *,
        scope: str = ldap3.SUBTREE,
        most: int = 0,
        tolerated: Sequence[int] = (),
    ) -> list[DirectoryEntry]:
        """Runs an LDAP search, and returns its entries. Raises Unavailable for a failure that is not `tolerated`.

        Active Directory adds references to other partitions to its results; they are no entries.
        """
        connection = self._connection
        connection.search(base, query, scope, ldap3.DEREF_NEVER, list(attributes), size_limit=most, auto_escape=False)
        if connection.result["result"] not in (0, *tolerated):
            raise Unavailable(f"a search in {base} has the result {connection.result['description']}")
        return [_to_entry(item) for item in connection.response or () if item["type"] == "searchResEntry"]


def any_of(attributes: Sequence[str], values: Sequence[str]) -> str:
    """A filter for the entries that have one of the values in one of the attributes."""
    return f"(|{''.join(f'({name}={escape_filter_chars(value)})' for value in values for name in attributes)})"


def _to_entry(item: Mapping[str, Any]) -> DirectoryEntry:
    values = item["raw_attributes"].items()
    return DirectoryEntry(
        item["dn"], {name.lower(): [one.decode(errors="replace") for one in raw or ()] for name, raw in values}
    )


@contextmanager
def open_session(url: str, context: ssl.SSLContext, base: str) -> Iterator[DirectorySession]:
    """Connects to a directory with TLS, and yields a session that searches below `base`. Raises Unavailable."""
    with open_ldap(url, context, TIMEOUT_S) as connection:
        yield DirectorySession(connection, base)
