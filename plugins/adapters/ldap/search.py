"""Searches a directory page by page. A result is whole, or the request fails."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

import msgspec
from esb_plugins.adapters.ldap.entries import Values, entry_tree, with_binary_guids
from esb_plugins.adapters.ldap.options import LdapOptions
lazy from ldap3.core.exceptions import LDAPInvalidFilterError

from esb import Context, Delivery, Receipt, Rejected, Reply, Unauthorized, Unavailable, open_ldap

PAGE_ENTRIES: Final = 500
MAX_RESPONSE_BYTES: Final = 10_000_000
_PAGED_RESULTS: Final = "1.2.840.113556.1.4.319"
_SCOPES: Final = frozendict({"sub": "SUBTREE", "one": "LEVEL", "base": "BASE"})
_OVER_A_LIMIT: Final = frozenset({4, 11})
"""The results sizeLimitExceeded and adminLimitExceeded."""
_MISSING_RIGHT: Final = 50
_REFUSED_LOGINS: Final = frozenset({1, 8, 19, 48, 49, 53})
"""Active Directory answers a search without a login with 1, operationsError."""
_RANGE: Final = re.compile(r";range=[0-9]+-([0-9]+|\*)", re.IGNORECASE)


class DirectorySearch:
    """Answers each delivery with the entries that its filter finds in the directory, as JSON.

    Each request has a connection of its own, because directories and firewalls end idle connections without notice.
    """

    def __init__(self, options: LdapOptions, context: Context) -> None:
        self._options = options
        self._context = context
        self._limit = 1 if options.rows == "one" else options.rows

    async def deliver(self, delivery: Delivery) -> Receipt:
        query = delivery.values["filter"]
        delivery.exchange.request(f"{self._options.ldap} {self._options.base} {query}")
        entries, others = await self._context.thread(self._find, with_binary_guids(query), self._password())
        note = f"{len(entries)} {'entry' if len(entries) == 1 else 'entries'}"
        if others:
            note += f"; {others} references to other servers were not followed"
        if self._options.rows == "one" and not entries:
            return Receipt(note=note, reply=Reply(status=404, body=b"null"))
        body = msgspec.json.encode(entries[0] if self._options.rows == "one" else entries)
        if len(body) > MAX_RESPONSE_BYTES:
            raise Rejected(
                f"the entries have more than {MAX_RESPONSE_BYTES // 10**6} MB. "
                "Narrow the filter, or ask for fewer attributes",
                code="D502",
            )
        return Receipt(note=note, reply=Reply(body=body))

    async def probe(self) -> str:
        """Logs in, and reads the entry of `base`."""

        def read_base(password: str | None) -> None:
            with self._connect(password) as connection:
                self._search(connection, self._options.base, "(objectClass=*)", "BASE", ())

        await self._context.thread(read_base, self._password())
        return f"{self._options.ldap} has {self._options.base}"

    def _password(self) -> str | None:
        return None if self._options.password is None else self._context.secret(self._options.password)

    @contextmanager
    def _connect(self, password: str | None) -> Iterator[Any]:
        options = self._options
        with open_ldap(options.ldap, options.tls.client(self._context.folder), self._context.timeout) as connection:
            connection.auto_range = False  # ldap3 would fail for a server without a schema
            connection.empty_attributes = False  # with them ldap3 fails at the response to a request for a range
            if password is not None:
                if not password:  # a server takes such a bind for an anonymous one (RFC 4513, 5.1.2)
                    raise Unauthorized("the password for the directory is empty")
                connection.authentication = "SIMPLE"
                connection.user = options.user
                connection.password = password.encode()  # ldap3 would change a text (SASLprep)
                connection.bind(read_server_info=False)
                _check_result(connection.result, "the login")
            yield connection

    def _find(self, query: str, password: str | None) -> tuple[list[dict[str, Any]], int]:
        """The entries in the order of their names, and the number of references to other servers. Blocks."""
        options = self._options
        entries = []
        others = 0
        cookie = None
        names = (*options.attributes, *options.lists)
        paging = {"paged_size": min(PAGE_ENTRIES, self._limit + 1)}
        with self._connect(password) as connection:
            while cookie != b"":
                page = self._search(
                    connection, options.base, query, _SCOPES[options.scope], names, **paging, paged_cookie=cookie
                )
                control = (connection.result.get("controls") or {}).get(_PAGED_RESULTS)
                cookie = (control and control["value"]["cookie"]) or b""
                entries += [item for item in page if item["type"] == "searchResEntry"]
                others += sum(item["type"] == "searchResRef" for item in page)
                if len(entries) > self._limit:
                    most = "one entry" if options.rows == "one" else f"{self._limit} entries"
                    raise Rejected(f"more than {most} found. Narrow the filter, or change the option rows", code="D502")
            entries.sort(key=lambda item: item["dn"].lower())
            return [entry_tree(item["dn"], self._values(connection, item), options) for item in entries], others

    def _values(self, connection: Any, entry: Mapping[str, Any]) -> Values:
        """Returns all values of an entry by attribute, and fetches further ranges of a long attribute.

        Active Directory sends 1,500 values of an attribute, as `member;range=0-1499`. The rest is asked for.
        """
        values: dict[str, list[bytes]] = {}
        waiting = list(entry["raw_attributes"].items())
        while waiting:
            described, found = waiting.pop()
            name = described.partition(";")[0].lower()
            ranged = _RANGE.search(described)
            if found and (ranged or described.lower() in (name, f"{name};binary")):  # not `cn;lang-de`
                values.setdefault(name, []).extend(found)
                if ranged and ranged[1] != "*":
                    waiting += self._next_range(connection, entry["dn"], name, int(ranged[1]) + 1)
        if unasked := values.keys() - {name.partition(";")[0].lower() for name in self._asked}:
            raise Rejected(
                f"the directory calls an attribute {min(unasked)}, but the target asks for it by another name. "
                "Write the directory's name",
                code="D502",
            )
        return values

    @property
    def _asked(self) -> tuple[str, ...]:
        return (*self._options.attributes, *self._options.lists)

    def _next_range(self, connection: Any, dn: str, name: str, first: int) -> list[tuple[str, Sequence[bytes]]]:
        """Fetches the values of an attribute from the position `first` on. Raises Unavailable if none come."""
        page = self._search(connection, dn, "(objectClass=*)", "BASE", [f"{name};range={first}-*"])
        attributes = (pair for item in page for pair in item.get("raw_attributes", {}).items())
        found = [(key, values) for key, values in attributes if values and f";range={first}-" in key.lower()]
        if not found:
            raise Unavailable(f"the directory does not send the values of {name} after the first {first}", code="D502")
        return found

    def _search(
        self, connection: Any, base: str, query: str, scope: str, names: Sequence[str], **paging: Any
    ) -> list[Mapping[str, Any]]:
        try:
            connection.search(base, query, scope, "NEVER", list(names) or ["1.1"], auto_escape=False, **paging)
        except LDAPInvalidFilterError:
            raise Rejected("the filter is not valid (RFC 4515)", code="D502") from None
        _check_result(connection.result, f"the search in {base}")
        return list(connection.response or ())


def _check_result(result: Mapping[str, Any], request: str) -> None:
    """Raises the delivery error for an LDAP result that is not a success.

    A base that the server lacks is an outage: as "not found" it would hide a wrong address.
    """
    if result["result"] == 0:
        return
    reason = f"{request} has the result {result['description']}"
    if result["result"] in _OVER_A_LIMIT:
        raise Rejected(f"{reason}: the directory gives only a part of the entries", code="D502")
    if result["result"] == _MISSING_RIGHT:
        raise Unauthorized(reason).as_missing_right()
    if result["result"] in _REFUSED_LOGINS:
        raise Unauthorized(reason)
    raise Unavailable(reason, code="D502")
