"""Makes messages of a received mail. Each part becomes a message, or is named in `left_out` of all messages."""

import hashlib
import html
import re
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, Final

from esb_plugins.adapters.mail.headers import UnreadableHeader, check_text, decode_words, encoding_of, mailboxes
from esb_plugins.adapters.mail.inventory import Entry, list_parts
from esb_plugins.adapters.mail.mime import MailPart, parse_part, payload, read_head, text_of
from esb_plugins.adapters.mail.options import MailContent
from esb_plugins.file_kit.unpacking import is_unpacked, unpacked
from msgspec.structs import replace

from esb import ContentType, Context, DecodeError, Incoming, MessageError, one_line

MAX_DESCRIPTION_CHARS: Final = 50_000_000
"""Limit for the `source` of all messages of a mail together: each of them names all parts."""
_FIELDS: Final = ("from", "to", "cc", "subject", "date", "message_id")


def extract(raw: bytes, content: MailContent) -> list[Incoming]:
    """Converts a raw mail to at least one message: of each selected attachment, of its text, or of the whole mail.

    Archives are still packed. Raises MessageError for a mail that is damaged, or lacks the part that `content` names.
    """
    if content.take == "mail":
        return [whole_mail(raw)]
    try:
        mail = parse_part(raw)
        return _extract_parts(mail, list_parts(mail, content), content)
    except RecursionError:
        raise DecodeError("the parts of the mail are nested too deep", code="M214") from None
    except (ValueError, LookupError) as error:
        raise DecodeError(f"the mail cannot be read: {one_line(str(error))}") from error


def whole_mail(raw: bytes) -> Incoming:
    """The message of a whole mail. Its `about` lacks the field of a header that cannot be read."""
    headers, _ = read_head(raw)
    about = _read_fields(headers)
    about.pop("unreadable", None)
    return _incoming(about, headers, raw, "", "message/rfc822")


def _read_fields(headers: Mapping[str, str]) -> dict[str, Any]:
    """The fields of `source` for the headers of a mail.

    A header that does not fit its charset is moved to `unreadable`, with `\\xe4` for an unknown byte. It then holds
    only a route that reads it.
    """
    about: dict[str, Any] = {}
    for field in _FIELDS:
        try:
            about[field] = _read_field(headers, field)
        except UnreadableHeader:
            raw = headers[field.replace("_", "-")].encode(errors="surrogateescape")
            about.setdefault("unreadable", {})[field] = repr(raw)[2:-1]
    return about


def _extract_parts(mail: MailPart, entries: Sequence[Entry], content: MailContent) -> list[Incoming]:
    taken = [entry for entry in entries if not entry.reason]
    names = [entry.name for entry in entries if entry.is_file]
    about = _read_fields(mail.headers)
    if all(entry.part.has_readable_name for entry in entries if entry.is_file):
        about["attachments"] = names
    else:
        about.setdefault("unreadable", {})["attachments"] = names
    about["left_out"] = [str(entry) for entry in entries if entry.reason]
    if content.take == "text":
        return [_incoming(about, mail.headers, *_text([entry.part for entry in taken]))]
    if not taken:
        raise _nothing_fits(content, names, [str(entry) for entry in entries if entry.part.name])
    _check_description(about, len(taken))
    return [_attachment(about, mail, entry, content) for entry in taken]


def _attachment(about: dict[str, Any], mail: MailPart, entry: Entry, content: MailContent) -> Incoming:
    """The message of an attachment. It lacks a name that cannot be read, except that an archive needs its ending."""
    message = _incoming(about, mail.headers, payload(entry.part), entry.name, _media_type(entry.part))
    if entry.part.has_readable_name or is_unpacked(entry.name, content.unpack):
        return message
    fields = {key: value for key, value in message.about.items() if key != "name"}
    fields["unreadable"] = {**about.get("unreadable", {}), "name": entry.name}
    headers = {key: value for key, value in message.headers.items() if key != "x-file-name"}
    return replace(message, about=fields, headers=headers)


def _nothing_fits(content: MailContent, names: Sequence[str], others: Sequence[str] = ()) -> MessageError:
    found = f"only {one_line(', '.join(names), 200)}" if names else "no attachment"
    why = f" ({one_line('; '.join(others), 200)})" if others and not names else ""
    return MessageError(f"an attachment {' or '.join(content.patterns)} is expected, and the mail has {found}{why}")


def _check_description(about: Any, count: int) -> None:
    """Raises DecodeError if `count` messages that each carry this description of the mail would be too large
    together.
    """
    if count > 1 and count * len(repr(about)) > MAX_DESCRIPTION_CHARS:
        raise DecodeError(f"the mail has too many parts for {count} messages that each name all of them", code="M215")


@asynccontextmanager
async def with_members(found: list[Incoming], content: MailContent, context: Context) -> AsyncIterator[list[Incoming]]:
    """Yields the messages of a mail with the files of each archive in its place, until the block ends: all files of an
    archive that fits `match`, and the fitting files of another one. Raises MessageError, and OSError for the disk."""
    if not any(is_unpacked(message.about.get("name", ""), content.unpack) for message in found):
        yield found
        return
    async with AsyncExitStack() as stack:
        taken = []
        others = []
        for message in found:
            if not is_unpacked(message.about.get("name", ""), content.unpack):
                taken.append(message)
                continue
            for member in await stack.enter_async_context(unpacked(message, content.unpack, context)):
                if content.fits(message.about["name"]) or content.fits(member.about["name"]):
                    taken.append(member)
                else:
                    others.append(one_line(f"{message.about['name']}/{member.about['member']}", 200))
        if not taken:
            raise _nothing_fits(content, others)
        more = {"left_out": [*found[0].about["left_out"], *(f"{name}: {content.mismatch}" for name in others)]}
        _check_description({**found[0].about, **more}, len(taken))
        yield [replace(message, about={**message.about, **more}) for message in taken]


def _media_type(part: MailPart) -> str:
    """The media type of an attachment. application/octet-stream does not count: mail programs give it to any unknown
    file."""
    kind = part.kind
    charset = part.charset
    if "content-type" not in part.headers or kind == "application/octet-stream" or not re.fullmatch(r"[!-~]+", kind):
        return ""
    if not re.fullmatch(r"[\w.:-]+", charset, re.ASCII) or charset == "us-ascii":
        return kind
    labelled = f"{kind}; charset={charset}"
    is_usual_label = bool(ContentType.parse(labelled).encoding)
    return labelled if is_usual_label else f"{kind}; charset={encoding_of(charset) or charset}"


def _text(parts: Sequence[MailPart]) -> tuple[bytes, str, str]:
    """Joins the text parts of a mail to one body in UTF-8. Returns it, an empty file name, and its media type.

    One part in HTML makes the whole text HTML.
    """
    if not parts:
        raise MessageError("a text is expected, and the mail has none")
    texts = [(part.kind, text_of(part)) for part in parts]
    has_plain = any(kind == "text/plain" for kind, _ in texts)
    if has_plain and not any(kind == "text/html" and text.strip() for kind, text in texts):
        plain = "\n".join(text for kind, text in texts if kind == "text/plain")
        return plain.encode(), "", "text/plain; charset=utf-8"
    pieces = [
        text if kind == "text/html" else f"<pre>{html.escape(text, quote=False)}</pre>"
        for kind, text in texts
        if text.strip()
    ]
    return "\n".join(pieces).encode(), "", "text/html; charset=utf-8"


def _read_field(headers: Mapping[str, str], field: str) -> str | list[str]:
    """The value of `source.FIELD`. Raises UnreadableHeader."""
    name = field.replace("_", "-")
    text = headers.get(name, "")
    place = f"the header {name.title()}"
    if field == "subject":
        return decode_words(text, place)
    if field not in ("from", "to", "cc"):
        return check_text(text, place)
    if "\x1b" in text:  # the letters of ISO-2022 look like the signs between addresses
        check_text(text, place)
    addresses = [check_text(address, place) for address in mailboxes(text)]
    return next(iter(addresses), "") if field == "from" else addresses


def _incoming(about: dict[str, Any], head: Mapping[str, str], body: bytes, name: str, media_type: str) -> Incoming:
    about = about | {"name": name, "size": len(body), "sha256": hashlib.sha256(body).hexdigest()}
    headers = {
        "x-file-name": name,
        "x-file-sha256": about["sha256"] if name else "",
        "esb-hops": head.get("esb-hops", "").encode(errors="replace").decode(),
    }
    headers = {key: value for key, value in headers.items() if value}
    return Incoming(body=body, about=about, headers=headers, media_type=media_type)
