"""Converts between the values of a directory and those of a message. Pure functions."""

import re
from base64 import b64encode
from collections.abc import Mapping, Sequence
from typing import Any, Final
from uuid import UUID

from esb_plugins.adapters.ldap.options import LdapOptions

from esb import Rejected

Values = Mapping[str, Sequence[bytes]]
"""The values of an entry, by the names of its attributes in lower case."""

_BINARY: Final = frozenset({"jpegphoto", "thumbnailphoto", "photo", "usercertificate", "cacertificate"})
_GUIDS: Final = frozenset({"objectguid", "ms-ds-consistencyguid"})
_SIDS: Final = frozenset({"objectsid", "sidhistory", "tokengroups"})
_GUID_IN_FILTER: Final = re.compile(r"(\(objectGUID=)\{?([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})\}?\)", re.I)
_GUID_BYTES = 16
_SID_HEAD_BYTES = 8


def with_binary_guids(query: str) -> str:
    """Replaces the text of each `objectGUID` in a filter by its escaped bytes.

    Active Directory finds nothing for the text of a GUID: it compares bytes, in the order of Windows.
    """
    return _GUID_IN_FILTER.sub(
        lambda found: found[1] + "".join(f"\\{byte:02x}" for byte in UUID(found[2]).bytes_le) + ")", query
    )


def entry_tree(dn: str, values: Values, options: LdapOptions) -> dict[str, Any]:
    """Converts a directory entry to a map with its `dn` and one field for each requested attribute.

    The fields are the same whatever values the entry has. Raises Rejected for a value that would be lost.
    """
    tree: dict[str, Any] = {"dn": dn}
    binary = _BINARY | {name.lower() for name in options.binary}
    for asked in (*options.attributes, *options.lists):
        name = asked.partition(";")[0]
        is_binary = name != asked or asked.lower() in binary
        texts = [_text(name, value, is_binary) for value in values.get(name.lower(), ())]
        if asked in options.attributes and len(texts) > 1:
            raise Rejected(
                f"an entry has {len(texts)} values in {name}, but attributes allows only one. Name it in lists",
                code="D502",
            )
        tree[name] = texts if asked in options.lists else next(iter(texts), None)
    return tree


def _text(name: str, value: bytes, is_binary: bool) -> str:
    """Converts a value to text: a binary one to base64, and a GUID or a SID to its usual spelling. Raises Rejected."""
    if is_binary:
        return b64encode(value).decode()
    if name.lower() in _GUIDS and len(value) == _GUID_BYTES:
        return str(UUID(bytes_le=value))
    if name.lower() in _SIDS and len(value) >= _SID_HEAD_BYTES and len(value) == _SID_HEAD_BYTES + 4 * value[1]:
        parts = (int.from_bytes(value[at : at + 4], "little") for at in range(_SID_HEAD_BYTES, len(value), 4))
        return "-".join(map(str, ("S", value[0], int.from_bytes(value[2:_SID_HEAD_BYTES]), *parts)))
    try:
        return value.decode()
    except UnicodeDecodeError:
        raise Rejected(
            f"an entry has bytes in {name} that are no text. Name the attribute in the option binary", code="D502"
        ) from None
