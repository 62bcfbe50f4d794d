"""The requests of a login to a directory. All calls block. It needs the extra ldap."""

from __future__ import annotations

import ssl
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

import ldap3
from ldap3.utils.conv import escape_filter_chars
from msgspec import Struct

from esb.errors import Unavailable
from esb.network.callers.claims import is_caller_id
from esb.network.ldap_connection import open_ldap

TIMEOUT_S: Final = 5
"""For the connection, and for each response."""
MAX_GROUPS: Final = 1000
_SIZE_LIMIT, _REFERRAL, _NO_SUCH_OBJECT = 4, 10, 32
_REFUSALS: Final = frozenset({19, 48, 49, 50, 53})
"""The results of a bind with a wrong password, or for an account that is locked or has none."""


class Entry(Struct, frozen=True):
    """The names of `values` are in lower case."""

    dn: str
    values: Mapping[str, Sequence[str]]

    def name(self, attributes: Sequence[str]) -> str:
        """The same name however the person has typed it. Raises Unavailable."""
        names = next((self.values[key] for name in attributes if self.values.get(key := name.lower())), [""])
        if not is_caller_id(min(names)):
            raise Unavailable(f"an entry has no name in {' or '.join(attributes)}; caller_claim names the attribute")
        return min(names).lower()


class Session:
    """Searches below `base`. Each method raises Unavailable for a result that says nothing about the person."""

    def __init__(self, connection: Any, base: str) -> None:
        self._connection = connection
        self._base = base

    def bind(self, name: str, password: str) -> bool:
        """Whether the password is right. It is sent as bytes, because ldap3 would change a text (SASLprep)."""
        connection = self._connection
        connection.authentication, connection.user, connection.password = ldap3.SIMPLE, name, password.encode()
        if connection.bind(read_server_info=False):
            return True
        if connection.result["result"] in _REFUSALS:
            return False
        raise Unavailable(f"a bind has the result {connection.result['description']}")

    def bind_account(self, name: str, password: str) -> None:
        if not password or not self.bind(name, password):
            raise Unavailable("it refuses the user and password for its searches")

    def find_person(self, template: str, name: str, attributes: Sequence[str]) -> Entry | None:
        """The entry of a name; None when there is none, or several."""
        query = template.replace("{user}", escape_filter_chars(name))
        found = self._search(self._base, query, [*attributes, "memberOf"], most=2, tolerated=(_SIZE_LIMIT,))
        return found[0] if len(found) == 1 and self._connection.result["result"] == 0 else None

    def list_groups(self, person: Entry) -> list[str]:
        """The groups of a person, also the groups of those groups. Where the person has no `memberOf`, the groups are
        searched by their members."""
        read_parents = self._read_member_of if person.values.get("memberof") else self._search_by_member
        groups: dict[str, str] = {}
        waiting = list(person.values.get("memberof") or read_parents(person.dn))
        while waiting:
            if (name := waiting.pop()).lower() not in groups:
                groups[name.lower()] = name
                waiting += read_parents(name)
            if len(groups) > MAX_GROUPS:
                raise Unavailable(f"a person is in more than {MAX_GROUPS} groups")
        return sorted(groups.values())

    def _read_member_of(self, group: str) -> Sequence[str]:
        """A group of another domain is on another server."""
        absent = (_REFERRAL, _NO_SUCH_OBJECT)
        found = self._search(group, "(objectClass=*)", ["memberOf"], scope=ldap3.BASE, tolerated=absent)
        return found[0].values.get("memberof", ()) if found else ()

    def _search_by_member(self, member: str) -> Sequence[str]:
        escaped = escape_filter_chars(member)
        return [item.dn for item in self._search(self._base, f"(|(member={escaped})(uniqueMember={escaped}))", ["1.1"])]

    def _search(
        self, base: str, query: str, attributes: Sequence[str], *, scope: str = ldap3.SUBTREE, most: int = 0,
        tolerated: Sequence[int] = (),
    ) -> list[Entry]:  # fmt: skip
        """Active Directory adds references to other partitions to its results; they are no entries."""
        connection = self._connection
        connection.search(base, query, scope, ldap3.DEREF_NEVER, list(attributes), size_limit=most, auto_escape=False)
        if connection.result["result"] not in (0, *tolerated):
            raise Unavailable(f"a search in {base} has the result {connection.result['description']}")
        return [_to_entry(item) for item in connection.response or () if item["type"] == "searchResEntry"]


def _to_entry(item: Mapping[str, Any]) -> Entry:
    values = item["raw_attributes"].items()
    return Entry(
        item["dn"], {name.lower(): [one.decode(errors="replace") for one in raw or ()] for name, raw in values}
    )


@contextmanager
def open_session(url: str, context: ssl.SSLContext, base: str) -> Iterator[Session]:
    """Raises Unavailable."""
    with open_ldap(url, context, TIMEOUT_S) as connection:
        yield Session(connection, base)
