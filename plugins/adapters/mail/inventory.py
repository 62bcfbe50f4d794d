"""Lists every part of a mail, also within forwarded mails, winmail.dat and signed data. Pure functions."""

import io
import re
from typing import Final
from urllib.parse import unquote

from esb_plugins.adapters.mail import tnef
from esb_plugins.adapters.mail.headers import UnreadableHeader
from esb_plugins.adapters.mail.mime import MailPart, parse_part, payload, split_parts, text_of
from esb_plugins.adapters.mail.options import MailContent
from msgspec import Struct
from msgspec.structs import replace

from esb import DecodeError, one_line

_SIGNED_DATA: Final = bytes.fromhex("06092a864886f70d010702")
"""The object identifier 1.2.840.113549.1.7.2 in BER."""
_OCTETS = 0x04
_OCTET_PIECES = 0x24
_OID = 0x06
_INTEGER = 0x02
_SEQUENCE = 0x30
_SET = 0x31
_EXPLICIT = 0xA0
_CONSTRUCTED: Final = 0x20

MAX_PARTS: Final = 1000
MAX_DEPTH: Final = 50
MAX_OPENED_BYTES: Final = 1_000_000
"""Parts within parts may be decoded to this size, and to four times the size of the mail beyond it."""
_TEXTS: Final = ("text/plain", "text/html")
_FORWARDED: Final = ("message/rfc822", "message/global", "message/news")
_SMIME: Final = ("application/pkcs7-mime", "application/x-pkcs7-mime")
_TNEF: Final = (tnef.KIND, "application/vnd.ms-tnef")
_UNVERIFIED: Final = "it is a signature, which esb does not verify"
_SHOWN: Final = "it is a picture that the HTML text shows"
_HEADER: Final = re.compile(rb"(?:\xef\xbb\xbf)?(?:From |[A-Za-z][\w-]*:)")
_REFERENCE: Final = re.compile(r"""(?i)cid:([^\s"'<>)]+)|\bsrc\s*=\s*["']?(?!cid:)([^\s"'<>]+)""")


class _BerReader:
    """Reads BER. Programs that sign as they send write values without a length, and the content in pieces. The methods
    raise ValueError or IndexError."""

    def __init__(self, data: bytes) -> None:
        self._data = memoryview(data)
        self._at = 0

    def enter(self, *tags: int) -> int | None:
        """Moves into a value with one of the tags, or with any. Returns its end; None when it has no length."""
        tag = self._data[self._at]
        size = self._data[self._at + 1]
        self._at += 2
        if tags and tag not in tags:
            raise ValueError("another tag")
        if size == 0x80 and tag & _CONSTRUCTED:
            return None
        if size >= 0x80:
            self._at += size - 0x80
            size = int.from_bytes(self._data[self._at - (size - 0x80) : self._at])
        if self._at + size > len(self._data):
            raise ValueError("cut off")
        return self._at + size

    def skip(self, *tags: int) -> None:
        end = self.enter(*tags)
        while end is None and self._has_more(end):
            self.skip()
        self._at = end or self._at

    def copy_octets(self, output: io.BytesIO) -> None:
        has_pieces = self._data[self._at] == _OCTET_PIECES
        end = self.enter(_OCTETS, _OCTET_PIECES)
        while has_pieces and self._has_more(end):
            self.copy_octets(output)
        if not has_pieces and end is not None:
            output.write(self._data[self._at : end])
            self._at = end

    def _has_more(self, end: int | None) -> bool:
        if end is None and bytes(self._data[self._at : self._at + 2]) == b"\0\0":
            self._at += 2
            return False
        return end is None or self._at < end


def is_signed_data(data: bytes) -> bool:
    return data.startswith(b"\x30") and _SIGNED_DATA in data[:20]


def signed_content(data: bytes) -> bytes:
    """Takes the content out of the signed data of S/MIME (RFC 5652, 5), without verifying the signature. Raises
    DecodeError for signed data that is damaged or has no content."""
    reader = _BerReader(data)
    content = io.BytesIO()
    try:
        for tag in (_SEQUENCE, _OID, _EXPLICIT, _SEQUENCE, _INTEGER, _SET, _SEQUENCE, _OID, _EXPLICIT):
            (reader.enter if tag in (_SEQUENCE, _EXPLICIT) else reader.skip)(tag)
        reader.copy_octets(content)
    except ValueError, IndexError:
        raise DecodeError("the signed content of the mail (S/MIME) is damaged or missing") from None
    return content.getvalue()


class Entry(Struct, frozen=True):
    """A part with content: an attachment (`is_file`), a text, or something else. `reason` says why it is left out; it
    is empty for a part that is taken."""

    part: MailPart
    is_file: bool = False
    reason: str = ""

    @property
    def name(self) -> str:
        return self.part.name or "attachment"

    def __str__(self) -> str:
        return f"{one_line(self.part.name or self.part.kind or 'text', 200)}: {self.reason}"


def list_parts(mail: MailPart, content: MailContent) -> list[Entry]:
    """Lists every part of a mail, each as taken or with the reason why it is left out.

    Raises DecodeError for a mail that is damaged, encrypted, a fragment, or too large.
    """
    return _Walk(content, 4 * len(mail.body) + MAX_OPENED_BYTES).entries(mail, "", 0)


class _Walk:
    """Walks through the nested parts of one mail, and decides which are taken, within limits for count, depth and size.

    `parent` is the media type of the multipart around a part, and empty for the body of a mail.
    """

    def __init__(self, content: MailContent, room: int) -> None:
        self._content = content
        self._room = room
        self._count = 0

    def entries(self, part: MailPart, parent: str, depth: int) -> list[Entry]:
        self._count += bool(depth)
        if self._count > MAX_PARTS:
            raise DecodeError(f"the mail has over {MAX_PARTS} parts", code="M215")
        if depth > MAX_DEPTH:
            raise DecodeError("the parts of the mail are nested too deep", code="M214")
        if part.kind == "message/partial":
            raise DecodeError(
                "the mail is one fragment of a divided mail (message/partial). Ask its sender to send it whole"
            )
        if part.kind == "multipart/encrypted":
            raise DecodeError("the mail is encrypted")
        if part.kind.startswith("multipart/"):
            return self._multipart(part, depth + 1)
        if reason := _no_content(part, parent):
            return [Entry(part, reason=reason)]
        if part.kind in _TEXTS and not part.is_attached and not part.name:
            return [Entry(part, reason="" if self._content.take == "text" else "it is the text of the mail")]
        return self._container(part, parent, depth + 1) or [self._file(part)]

    def _file(self, part: MailPart) -> Entry:
        entry = Entry(part, is_file=True)
        if self._content.take == "text":
            return replace(entry, reason="it is an attachment, and the source takes the text")
        if not part.has_readable_name and self._content.needs_whole_name:
            raise UnreadableHeader("a file name", "")
        return entry if self._content.takes(entry.name) else replace(entry, reason=self._content.mismatch)

    def _multipart(self, part: MailPart, depth: int) -> list[Entry]:
        groups = [self.entries(child, part.kind, depth) for child in split_parts(part)]
        if part.kind == "multipart/alternative" and self._content.take == "text":
            groups = _with_one_text(groups)
        entries = [entry for group in groups for entry in group]
        return _without_pictures(entries, groups) if part.kind == "multipart/related" else entries

    def _container(self, part: MailPart, parent: str, depth: int) -> list[Entry]:
        """Returns the entries within a forwarded mail, signed data or winmail.dat; none for an ordinary attachment."""
        name = part.name.lower()
        if part.kind in _FORWARDED:
            return self._forwarded(part, parent, depth)
        if name == "smime.p7m" or (part.kind in _SMIME and not (name and parent)):
            return self._signed(part, depth)
        try:
            if (part.kind in _TNEF or name in ("winmail.dat", "win.dat")) and not self._is_named(name):
                return self._winmail(part, depth)
            if name.endswith(".eml") and self._file(part).reason:
                return self._saved_mail(part, depth)
        except DecodeError:
            if self._content.take != "text":
                raise
        return []

    def _is_named(self, name: str) -> bool:
        """Whether the option `match` has this very file name. `*.dat` does not count: it means the files within
        winmail.dat.
        """
        return name in map(str.lower, self._content.patterns)

    def _is_asked_for(self, name: str, ending: str) -> bool:
        """Whether `match` names a container by its ending, so that it is taken as it is."""
        patterns = tuple(pattern for pattern in self._content.patterns if pattern.lower().endswith(ending))
        return replace(self._content, patterns=patterns).fits(name)

    def _open(self, part: MailPart) -> bytes | memoryview:
        """Decodes a part that contains further parts. Raises DecodeError when too many bytes were decoded for this
        mail.
        """
        if part.encoding in ("", "7bit", "8bit", "binary"):
            return part.body
        self._room -= len(part.body)
        if self._room < 0:
            raise DecodeError("the parts of the mail are nested too deep", code="M214")
        return payload(part)

    def _forwarded(self, part: MailPart, parent: str, depth: int) -> list[Entry]:
        """Returns the entries for a forwarded mail: its parts, or the mail itself as an `.eml` attachment.

        Some programs declare Base64 for a forwarded mail, and only some of them apply it.
        """
        if part.encoding != "quoted-printable" and _HEADER.match(part.body):
            part = replace(part, headers={**part.headers, "content-transfer-encoding": ""})
        whole = replace(part, name=part.name if part.name.lower().endswith(".eml") else f"{part.name or 'mail'}.eml")
        is_taken = self._is_asked_for(whole.name, ".eml")
        if is_taken and all(pattern.lower().endswith(".eml") for pattern in self._content.patterns):
            return [self._file(whole)]
        mail = parse_part(self._open(part))
        if part.name and not mail.headers and not is_taken:  # no mail, such as Outlook's .msg
            return [self._file(part)]
        inner = _as_forwarded(self.entries(mail, "", depth))
        if is_taken:
            return [self._file(whole), *(entry for entry in inner if not entry.reason)]
        is_attached_mail = parent != "multipart/report" and part.name.lower() != "smime.p7m"
        return self._whole_unless_taken(whole, inner) if is_attached_mail else inner

    def _whole_unless_taken(self, mail: MailPart, inner: list[Entry]) -> list[Entry]:
        """Returns an attached mail as one attachment if its name fits and none of its parts is taken; else its
        parts.
        """
        whole = self._file(mail)
        return inner if whole.reason or any(not entry.reason for entry in inner) else [whole]

    def _saved_mail(self, part: MailPart, depth: int) -> list[Entry]:
        data = self._open(part)
        inner = self.entries(parse_part(data), "", depth) if _HEADER.match(data) else []
        return [self._file(part), *_as_forwarded(inner)]

    def _winmail(self, part: MailPart, depth: int) -> list[Entry]:
        data = self._open(part)
        if not tnef.is_tnef(data):
            return []
        inner = [entry for file in tnef.attachments(data) for entry in self._in_winmail(file, part.kind, depth)]
        reason = "it is Outlook's formatted text; attachments in it are listed by their own names"
        return [*_as_forwarded(inner), Entry(replace(part, name=part.name or "winmail.dat"), reason=reason)]

    def _in_winmail(self, file: MailPart, parent: str, depth: int) -> list[Entry]:
        entries = self.entries(file, parent, depth)
        if not file.is_attached:
            return [Entry(file, reason=_SHOWN)]
        if file.kind == tnef.KIND:
            return self._whole_unless_taken(replace(file, name=f"{file.name or 'mail'}.tnef"), entries)
        return entries

    def _signed(self, part: MailPart, depth: int) -> list[Entry]:
        """Returns the entries within a part that is signed by S/MIME. Raises DecodeError for an encrypted mail.

        There are none for a signed file, such as an invoice. Its content has no headers, and it is an ordinary
        attachment.
        """
        data = bytes(self._open(part))
        is_wrapper = part.name.lower() in ("", "smime.p7m", "smime.p7z")
        if not is_signed_data(data):
            if part.kind in _SMIME and (is_wrapper or "enveloped" in part.options.get("smime-type", "").lower()):
                raise DecodeError("the mail is encrypted or compressed by S/MIME")
            return []
        content = signed_content(data)
        inner = parse_part(content)
        if "content-type" not in inner.headers:
            return []
        signature = MailPart(kind=part.kind, body=memoryview(b""), name=part.name or "smime.p7m")
        return [*self.entries(inner, "", depth), Entry(signature, reason=_UNVERIFIED)]


def _no_content(part: MailPart, parent: str) -> str:
    """The reason why a part is neither a text nor an attachment; empty for other parts."""
    is_signature = part.kind.endswith(("pkcs7-signature", "pgp-signature")) or part.name.lower() == "smime.p7s"
    if parent == "multipart/signed" and is_signature:
        return _UNVERIFIED
    if parent == "multipart/appledouble" and part.kind == "application/applefile":
        return "it holds only the Mac's attributes of the file"
    if part.kind == "message/external-body":
        return "it is only a link to a file"
    if part.kind.startswith("message/") and part.kind not in _FORWARDED:
        return "it is a report of a mail server"
    return "" if part.kind else "it comes after the last part, where mail programs do not show it"


def _as_forwarded(entries: list[Entry]) -> list[Entry]:
    """Marks the texts among the entries as left out, because they belong to a forwarded mail."""
    reason = "it is the text of a forwarded mail"
    return [
        entry if entry.is_file or entry.part.kind not in _TEXTS else replace(entry, reason=reason) for entry in entries
    ]


def _with_one_text(forms: list[list[Entry]]) -> list[list[Entry]]:
    """Chooses one text of a multipart/alternative, and marks the others as left out.

    It is the plain text, unless that is empty. The attachments of all alternatives stay.
    """
    texts = [[entry.part for entry in form if not entry.reason] for form in forms]
    numbers = [number for number, parts in enumerate(texts) if parts]
    numbers.sort(key=lambda number: any(part.kind == "text/html" for part in texts[number]))
    filled = (number for number in numbers if any(text_of(part).strip(" \t\n\xa0\ufeff") for part in texts[number]))
    chosen = next(filled, numbers[0] if numbers else 0)
    reason = "it is another form of the text"
    return [
        form if number == chosen else [replace(entry, reason=entry.reason or reason) for entry in form]
        for number, form in enumerate(forms)
    ]


def _without_pictures(entries: list[Entry], groups: list[list[Entry]]) -> list[Entry]:
    """Leaves out the pictures of a multipart/related that its HTML shows, unless they are marked as attachments."""
    pages = (entry.part for entry in entries if entry.part.kind == "text/html" and not entry.is_file)
    shown = {reference for page in pages for reference in _references(page)}
    pictures = {id(group[0]) for group in groups if len(group) == 1 and _is_shown(group[0].part, shown)}
    return [Entry(entry.part, reason=_SHOWN) if id(entry) in pictures else entry for entry in entries]


def _references(html: MailPart) -> set[str]:
    try:
        return {unquote(cid) or url for cid, url in _REFERENCE.findall(payload(html).decode("latin-1"))}
    except DecodeError:
        return set()


def _is_shown(part: MailPart, references: set[str]) -> bool:
    if not part.kind.startswith("image/") or part.is_attached or "content-id" not in part.headers:
        return False
    return part.headers["content-id"].strip("<> ") in references or part.headers.get("content-location") in references
