"""The structured mode: an event as one JSON object. JSON data is copied byte for byte, so no digit is lost."""

import base64
import json
from contextlib import suppress
from typing import Any, Final

import msgspec
from esb_plugins.cloudevents.event import CONTENT_TYPE, Event, checked_attributes, invalid_event

from esb import ContentType, quoted

MEDIA_TYPE: Final = "application/cloudevents+json"

_NULL: Final = b"null"
_BOM: Final = b"\xef\xbb\xbf"
_NOT_JSON: Final = (ValueError, RecursionError)
_decode_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_decode_raw = msgspec.json.Decoder(msgspec.Raw).decode
_decode_text = msgspec.json.Decoder(str).decode


def decode_event(body: bytes) -> Event:
    """Parses a CloudEvent in the structured mode. Raises MessageError."""
    members = _members(body.removeprefix(_BOM))
    data = members.pop("data", b"")
    encoded = members.pop("data_base64", _NULL)
    attributes = checked_attributes((name, _text(name, raw)) for name, raw in members.items() if raw != _NULL)
    if encoded != _NULL:
        if data not in (b"", _NULL):
            raise invalid_event("it has both data and data_base64")
        return Event(attributes, _from_base64(encoded))
    media = ContentType.parse(attributes.get(CONTENT_TYPE) or "application/json")
    if not data or (data == _NULL and not _is_json(media)):
        return Event(attributes, b"")
    if data.startswith(b'"') and not _is_json(media):
        data = _text("data", data).encode()
    declared = attributes.get(CONTENT_TYPE) or media.name
    return Event({**attributes, CONTENT_TYPE: declared if _is_utf_8(data, media) else _as_utf_8(media)}, data)


def encode_event(event: Event) -> bytes:
    """Writes a CloudEvent in the structured mode.

    JSON data is in the object as JSON, a text in UTF-8 as a string, and any other data in base64.
    """
    return msgspec.json.encode({**event.attributes, **_data_member(event)})


def _members(body: bytes) -> dict[str, bytes]:
    """Returns the raw JSON of each member of the event's object. Raises MessageError for a batch or a repeated name."""
    if body.lstrip().startswith(b"["):
        raise invalid_event(
            'it is a batch of events. Make a message of each event with { read = "json" }, { split = "body" }'
        )
    try:
        members = {name: bytes(raw) for name, raw in _decode_members(body).items()}
        # msgspec takes the last of two members with one name, and other receivers the first.
        count = len(json.loads(body.decode(), object_pairs_hook=list, parse_int=str, parse_float=str))
    except _NOT_JSON:
        raise invalid_event("the body is no JSON object, and no header has a specversion") from None
    if count != len(members):
        raise invalid_event("a member of the object occurs twice")
    return members


def _text(name: str, raw: bytes) -> str:
    """Returns a JSON string as its text, and a number or a boolean as it is spelled. Raises MessageError for others."""
    if raw.startswith((b"{", b"[")):
        raise invalid_event(f"the attribute {quoted(name)} is an object or a list")
    try:
        return _decode_text(raw) if raw.startswith(b'"') else raw.decode()
    except ValueError:
        raise invalid_event(f"{quoted(name)} is not valid Unicode") from None


def _from_base64(raw: bytes) -> bytes:
    try:
        return base64.b64decode("".join(_decode_text(raw).split()), validate=True)
    except ValueError:
        raise invalid_event("data_base64 is not base64", "data_base64") from None


def _is_json(media: ContentType) -> bool:
    return media.name.endswith(("/json", "+json"))


def _is_utf_8(data: bytes, media: ContentType) -> bool:
    """Whether a reader of this media type takes the bytes for UTF-8. An XML declaration may name another encoding."""
    if media.charset:
        return media.encoding == "utf-8" or (data.isascii() and not media.is_wide)
    declaration = data[:200].partition(b"?>")[0].lower() if data.startswith(b"<?xml") else b""
    return b"encoding" not in declaration or b"utf-8" in declaration


def _as_utf_8(media: ContentType) -> str:
    return f"{media.without_charset}; charset=utf-8"


def _data_member(event: Event) -> dict[str, Any]:
    """Returns the member `data` or `data_base64` of the event's JSON object, or nothing for an event without data."""
    data = event.data
    media = ContentType.parse(event.media_type)
    if not data:
        return {}
    if _is_utf_8(data, media):
        with suppress(*_NOT_JSON):
            text = data.decode()
            if _is_json(media):
                return {"data": _decode_raw(data)}
            if media.format or media.name.startswith("text/"):
                return {"data": text}
    return {"data_base64": base64.b64encode(data).decode()}
