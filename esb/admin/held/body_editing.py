"""A body as text in a form, and the edited text as bytes again. Pure functions.

A browser sends UTF-8 with CRLF, whatever the body had. So the text is not stored: its changed lines are put into the
body, in the encoding and with the line ends of the body.
"""

import codecs
import hashlib
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from difflib import SequenceMatcher
from typing import Final

from msgspec import Struct

from esb.admin.plain_values import body_bytes
from esb.admin.request_values import BadRequest
from esb.message.bodies.content_type import ContentType
from esb.message.masking.encodings import count_equal
lazy from esb.admin.held.dead_letter_details import HeldDetails
lazy from esb.admin.serializers import BodyJson

MAX_EDITED_BYTES: Final = 200_000
MAX_COMPARED_LINES: Final = 2000
"""Lines between the first and the last change that are matched by content; more are matched by position."""

_MARKS: Final = {
    codecs.BOM_UTF32_LE: "utf-32-le",
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF8: "utf-8",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
}
_XML_ENCODING: Final = re.compile(rb"<\?xml[^>]*?encoding\s*=\s*[\"']([\w.-]+)")
_LINE_END: Final = re.compile(r"(\r\n|\r|\n)")
_NOT_TEXT: Final = re.compile("[\x00-\x08\x0e-\x19\x1b]")
"""Control characters that no text has. The marks of HL7 frames and the end mark of DOS pass a form unchanged."""


class EditableText(Struct, frozen=True):
    """The text of a body, its encoding, and the byte order mark before it."""

    text: str
    encoding: str
    mark: bytes = b""


def fingerprint(body: bytes) -> str:
    """Returns the SHA-256 of a body, by which an edit proves which version the person has seen."""
    return hashlib.sha256(body).hexdigest()


def decode_body(body: bytes, media: str = "", named: str = "") -> EditableText:
    """Decodes a body for editing, into a text from which exactly these bytes can be made again. `named` is the encoding
    that the configuration names for them. Raises BadRequest for a body that is too large, or is no text.
    """
    if len(body) > MAX_EDITED_BYTES:
        raise BadRequest(f"a body of more than {MAX_EDITED_BYTES} bytes is edited as a file")
    return _decode(body, media, named)


def _decode(body: bytes, media: str, named: str = "") -> EditableText:
    mark = next((mark for mark in _MARKS if body.startswith(mark)), b"")
    content = body[len(mark) :]
    encodings = [_MARKS[mark]] if mark else _likely_encodings(content, media, named)
    for encoding in encodings:
        with suppress(UnicodeError, LookupError):
            text = content.decode(encoding)
            if text.encode(encoding) == content and not _NOT_TEXT.search(text):
                return EditableText(text, codecs.lookup(encoding).name, mark)
    raise BadRequest("this body is not text in its encoding, so it is edited as a file")


def readable_text(body: BodyJson) -> str:
    """Returns a body from an API response as text, with a replacement sign for each byte outside of its encoding.

    Returns base64 for a body that is no text.
    """
    if "text" in body:
        return str(body["text"])
    try:
        return _decode(body_bytes(body), body.get("media", "")).text
    except BadRequest:
        text = body_bytes(body).decode(errors="replace")
        return str(body["base64"]) if _NOT_TEXT.search(text) else text


def _likely_encodings(body: bytes, media: str, named: str) -> Iterator[str]:
    if not body.isascii():
        yield "utf-8"  # a text in another encoding is hardly ever valid UTF-8, whatever is declared
    for declaration in (ContentType.parse(f"; charset={named}"), ContentType.parse(media)):
        if declaration.encoding and (b"\0" in body or not declaration.is_wide):
            yield declaration.encoding
    if declared := _XML_ENCODING.match(body):
        yield declared[1].decode()
    yield "utf-8"


def apply_edit(body: bytes, media: str, edited: str, named: str = "") -> bytes:
    """Puts the changes of an edited text into a body, and returns the new body. All else keeps its bytes. Raises
    BadRequest.
    """
    before = decode_body(body, media, named)
    pieces = _LINE_END.split(before.text)
    old = pieces[::2]
    ends = pieces[1::2]
    new = _LINE_END.split(edited)[::2]
    old_ends = {position: ends[number] for number, position in _match_lines(old, new) if number < len(ends)}
    usual = max(dict.fromkeys(ends), key=ends.count, default="\n")
    text = "".join(line + old_ends.get(position, usual) for position, line in enumerate(new[:-1])) + new[-1]
    try:
        return before.mark + text.encode(before.encoding)
    except UnicodeEncodeError as error:
        line = len(_LINE_END.findall(text, 0, error.start)) + 1
        raise BadRequest(
            f"line {line} has {text[error.start]!r}, which {before.encoding}, the encoding of this body, "
            "does not have. Use another character"
        ) from None


def _match_lines(old: Sequence[str], new: Sequence[str]) -> Iterator[tuple[int, int]]:
    """Yields pairs of line numbers: an old line, and the new line that is the same or takes its place."""
    head = count_equal(old, new)
    tail = count_equal(old[head:][::-1], new[head:][::-1])
    yield from ((number, number) for number in range(head))
    yield from ((len(old) - back, len(new) - back) for back in range(1, tail + 1))
    was = old[head : len(old) - tail]
    now = new[head : len(new) - tail]
    is_short = max(len(was), len(now)) <= MAX_COMPARED_LINES
    blocks = SequenceMatcher(None, was, now).get_opcodes() if is_short else [("", 0, len(was), 0, len(now))]
    for _, begin, end, new_begin, new_end in blocks:
        yield from zip(range(head + begin, head + end), range(head + new_begin, head + new_end), strict=False)


def release_body(item: HeldDetails) -> BodyJson | None:
    """The body that a release sends, from the details of an item: the edited one, else the sent or received one."""
    return item["edited"] or (item["failing"] if item["kind"] == "delivery" else item["original"])
