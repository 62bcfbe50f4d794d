"""SOAP with Attachments. Inside the bus each such part is an element `Attachment` at the end of the message, with its
content in Base64. Pure functions."""

from base64 import b64decode, b64encode
from collections.abc import Sequence
from typing import Final

from esb_plugins.adapters.soap.envelope import MimePart, Payload, reparse
from lxml import etree

from esb import Invalid

NAMESPACE: Final = "urn:esb"
ATTACHMENT: Final = f"{{{NAMESPACE}}}Attachment"
EMPTY_BODY: Final = f"{{{NAMESPACE}}}Attachments"
"""The root of a message that has attachments and an empty Body."""


def with_attachments(payload: Payload, parts: Sequence[MimePart]) -> Payload:
    """Returns the payload with an element `Attachment` appended for each MIME part."""
    if not parts:
        return payload
    root = reparse(payload.xml or f'<Attachments xmlns="{NAMESPACE}"/>'.encode())
    for part in parts:
        values = {"id": part.id, "type": part.media_type, "name": part.name, "location": part.location}
        attributes = {name: "".join(filter(str.isprintable, text)) for name, text in values.items() if text}
        item = reparse(f'<Attachment xmlns="{NAMESPACE}"/>'.encode())
        root.append(item)
        item.attrib.update(attributes)
        item.text = b64encode(part.content)
    return Payload(root.tag, etree.tostring(root, encoding="utf-8"))


def without_attachments(payload: Payload) -> tuple[Payload, list[MimePart]]:
    """Takes the `Attachment` elements out of a payload, and returns the rest and the MIME parts.

    Raises Invalid for an attachment that is not Base64.
    """
    if NAMESPACE.encode() not in payload.xml:
        return payload, []
    root = reparse(payload.xml)
    parts = []
    for item in root.findall(ATTACHMENT):
        try:
            content = b64decode("".join((item.text or "").split()), validate=True)
        except ValueError:
            raise Invalid(f'the attachment "{item.get("id", "")[:100]}" is not Base64', code="M232") from None
        media_type = item.get("type", "application/octet-stream")
        parts.append(MimePart(item.get("id", ""), media_type, content, item.get("name", ""), item.get("location", "")))
        root.remove(item)
    return Payload() if root.tag == EMPTY_BODY else Payload(root.tag, etree.tostring(root, encoding="utf-8")), parts
