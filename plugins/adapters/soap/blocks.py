"""Carries SOAP header blocks through the bus: beside the body, in a header of the message or the reply.

Pure functions.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Final
from xml.sax.saxutils import quoteattr

from esb_plugins.adapters.soap.envelope import (
    VERSIONS,
    WSA,
    WSU,
    SoapEnvelope,
    SoapVersion,
    detach,
    local_name,
    reparse,
)
from esb_plugins.adapters.soap.security import SECURITY
from esb_plugins.formats.xml.parser import Element, Parser
from msgspec import Struct

HEADER: Final = "soap:header"
"""The name of that header. HTTP has no names with a colon, so no sender can set it."""
MAX_HEADER_BYTES: Final = 65_536
_OF_ONE_HOP: Final = (SECURITY, f"{{{WSA}}}", f"{{{WSU}}}", "{http://schemas.xmlsoap.org/ws/2004/08/addressing}")
_PARSER: Final = Parser()


class Carried(Struct, frozen=True):
    """The SOAP header blocks that travel with a message whose root is `tag`. `left` names those that were not kept."""

    tag: str = ""
    blocks: Sequence[Element] = ()
    left: Sequence[str] = ()


def application_blocks(envelope: SoapEnvelope) -> list[Element]:
    """Returns all header blocks except those of WS-Security and WS-Addressing, which are for one connection."""
    return [block for block in envelope.all_blocks if not block.tag.startswith(_OF_ONE_HOP)]


def write_carried(carried: Carried) -> dict[str, str]:
    """Encodes SOAP header blocks as the message header `soap:header`. Returns {} if there is nothing to carry.

    Blocks beyond MAX_HEADER_BYTES are left out, and only named.
    """
    included = []
    left = list(carried.left)
    room = MAX_HEADER_BYTES
    for block in carried.blocks:
        xml = detach(block).xml
        if len(xml) <= room:
            included.append(xml)
            room -= len(xml)
        else:
            left.append(local_name(block.tag))
    if not included and not left:
        return {}
    named = f" left={quoteattr(' '.join(name[:100] for name in left))}" if left else ""
    return {HEADER: f"<Header for={quoteattr(carried.tag)}{named}>{b''.join(included).decode()}</Header>"}


def read_carried(headers: Mapping[str, str]) -> Carried:
    """Decodes the SOAP header blocks in the message header `soap:header`.

    Raises DecodeError when a step has made something else of the header.
    """
    if not (text := headers.get(HEADER)):
        return Carried()
    root = _PARSER.parse(text.encode("utf-8", "replace"))
    return Carried(root.get("for", ""), list(root), root.get("left", "").split())


def write_block(block: Element, version: SoapVersion, *, may_be_mandatory: bool = True) -> bytes:
    """Serialises a header block for this SOAP version, with `mustUnderstand` and its role as that version writes
    them.
    """
    other = next(item for item in VERSIONS.values() if item is not version)
    mandatory = version.tag("mustUnderstand")
    if not any(name.startswith(other.tag("")) or name == mandatory for name in block.attrib):
        return detach(block).xml
    copy = reparse(detach(block).xml)
    value = copy.attrib.pop(other.tag("mustUnderstand"), None) or copy.attrib.pop(mandatory, "")
    if may_be_mandatory and value.strip() in ("1", "true"):
        copy.set(mandatory, "1")
    if (role := copy.attrib.pop(other.tag(other.role), "")) not in other.own_roles:
        copy.set(version.tag(version.role), role)
    return detach(copy).xml


def is_named(block: Element, names: Collection[str]) -> bool:
    """Whether the option `pass_blocks` names a block."""
    return "*" in names or local_name(block.tag) in names
