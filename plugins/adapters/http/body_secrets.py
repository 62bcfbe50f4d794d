"""The option `secrets`: writes secrets into fields of a body in JSON or XML, or of a form, when it is sent. The
configuration names the fields, so no message decides where a secret stands."""

import re
from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import parse_qsl, urlencode

import msgspec
from esb_plugins.formats.form.writer import URLENCODED
from msgspec.structs import replace
lazy from esb_plugins.adapters.http.connection import Response
lazy from esb_plugins.formats.xml.parser import Parser
lazy from lxml import etree

from esb import ContentType, Context, DecodeError, EsbError, OptionError, Rejected, Secret, SentSecrets, Unauthorized

_PATH: Final = re.compile(r"[^.]+(?:\.[^.]+)*")
_JSON_OBJECT: Final = msgspec.json.Decoder(dict[str, msgspec.Raw] | None)
_JSON_LIST: Final = msgspec.json.Decoder(list[msgspec.Raw])


def check_fields(fields: Mapping[str, Secret]) -> None:
    """Raises OptionError for a key of `secrets` that is not the path of a field."""
    for name in fields:
        if not _PATH.fullmatch(name):
            raise OptionError("secrets", f'"{name}" is not the path of a field', 'write "login.password"')


def read_secrets(fields: Mapping[str, Secret], context: Context, sent: SentSecrets) -> dict[str, str]:
    """Reads the secrets, adds them to `sent`, and returns them by the paths of their fields.

    A path loses its prefix `body.`. Raises Unauthorized."""
    try:
        values = {name.removeprefix("body."): context.secret(reference) for name, reference in fields.items()}
    except EsbError as error:
        raise Unauthorized(str(error), code="D432") from error
    for value in values.values():
        sent.add(value)
    return values


def write_secrets(body: bytes, media_type: str, values: Mapping[str, str]) -> tuple[bytes, str]:
    """Returns the body with these fields set or replaced, and its media type. Raises Rejected."""
    media = ContentType.parse(media_type)
    try:
        if media.name == URLENCODED:
            return _write_form(body, values, media.charset or "utf-8"), media_type
        if media.format not in ("json", "xml"):
            raise ValueError(f"its type is {media.name or 'not known'}, and not JSON, XML or {URLENCODED}")
        body = media.to_utf_8(body)
        if media.format == "xml":
            body = _write_xml(body, values)
        else:
            body = body.removeprefix(b"\xef\xbb\xbf").strip() or b"{}"
            for path, value in values.items():
                body = _write_json(body, path.split("."), value)
    except UnicodeError:  # its text has a letter of the secret
        raise Rejected("the secrets cannot be written in the charset of the body", code="D532") from None
    except (ValueError, DecodeError, msgspec.DecodeError, RecursionError) as error:
        raise Rejected(f"the secrets cannot be written into the body: {error}", code="D532") from error
    return body, f"{media.without_charset}; charset=utf-8" if media.charset else media_type


def _write_form(body: bytes, values: Mapping[str, str], charset: str) -> bytes:
    """Returns a form with these fields at its end. Its other fields keep their bytes."""
    kept_pairs = [
        pair
        for pair in body.split(b"&")
        if pair and not any(name in values for name, _ in parse_qsl(pair.decode("latin-1"), keep_blank_values=True))
    ]
    return b"&".join([*kept_pairs, urlencode(values, encoding=charset).encode()])


def _write_json(text: bytes, path: Sequence[str], value: str) -> bytes:
    """Returns JSON with the value at this path.

    All other values stay as they are written. A number in the path is the index of an item."""
    if not path:
        return msgspec.json.encode(value)
    if text.startswith(b"[") and path[0].isdecimal():
        items = _JSON_LIST.decode(text)
        index = int(path[0])
        if index >= len(items):
            raise ValueError(f"a list has no item {index}")
        items[index] = msgspec.Raw(_write_json(bytes(items[index]), path[1:], value))
        return msgspec.json.encode(items)
    fields = _JSON_OBJECT.decode(text) or {}
    fields[path[0]] = msgspec.Raw(_write_json(bytes(fields.get(path[0], b"{}")), path[1:], value))
    return msgspec.json.encode(fields)


def _write_xml(body: bytes, values: Mapping[str, str]) -> bytes:
    """Returns XML with each value in the element or the attribute at its path.

    Names count without their prefix. An element that is missing is added at the end of its parent."""
    root = Parser().parse_whole(body)
    for path, value in values.items():
        root_name, *names = (name.rpartition(":")[2] for name in path.split("."))
        if root_name != etree.QName(root).localname or not names:
            raise ValueError(f'"{path}" is no field within its root "{etree.QName(root).localname:.60}"')
        element = root
        attribute = names.pop()[1:] if names[-1].startswith("@") else ""
        for name in names:
            if (child := element.find(f"{{*}}{name}")) is None:
                child = etree.SubElement(element, etree.QName(etree.QName(element).namespace, name))
            element = child
        if attribute:
            element.set(attribute, value)
        elif len(element):
            raise ValueError(f'"{path}" has elements within it')
        else:
            element.text = value
    return bytes(etree.tostring(root.getroottree(), encoding="UTF-8", xml_declaration=body.startswith(b"<?xml")))


def without_echo(response: Response, sent: SentSecrets) -> Response:
    """Returns the response with `***` where it repeats a secret of its request, as in the address of a result."""
    headers = {name: sent.hide_in_content(text.encode()).decode() for name, text in response.headers.items()}
    cookies = tuple(sent.hide_in_content(text.encode()).decode() for text in response.cookies)
    body = sent.hide_in_content(response.body, is_data=response.status < 300)
    return replace(response, headers=headers, body=body, cookies=cookies)


class EchoNotice:
    """Warns once for a component that a response has repeated a secret, and was changed to hide it."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._has_warned = False

    def compare(self, received: Response, passed_on: Response) -> Response:
        """Warns if hiding a secret has changed the body of a successful response. Returns `passed_on`."""
        if not self._has_warned and received.status < 300 and received.body != passed_on.body:
            self._has_warned = True
            self._context.logger("http").warning(
                "%s: a response repeats a secret of its request. The response goes on with the secret hidden",
                self._context.name,
            )
        return passed_on
