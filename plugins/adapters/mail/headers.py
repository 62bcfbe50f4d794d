"""Reads the headers of a received mail. Pure functions.

The newer policies of the package `email` raise errors for headers that mail programs write, and `getaddresses` gives
other results in each version of Python.
"""

import binascii
import re
from collections.abc import Callable
from itertools import groupby
from typing import Final
from urllib.parse import unquote_to_bytes

from esb_plugins.adapters.mail.japanese_signs import WINDOWS_SIGNS

from esb import ContentType, DecodeError, one_line

TAKE_WHOLE: Final = 'To receive such mails whole, write take = "mail"'

_LABELS: Final = {
    "cp1252": "iso8859-1",
    "cp1254": "iso8859-9",
    "gb18030": "gb2312 gbk x-gbk gb_2312-80 csgb2312",
    "cp949": "euc_kr ks_c_5601-1989 windows-949 x-windows-949",
    "cp932": "shift_jis x-sjis windows-31j cswindows31j",
    "iso2022_jp_ext": "iso2022_jp cp50220 cp50221",
    "cp950": "big5 x-x-big5 cn-big5",
    "cp874": "windows-874 dos-874 tis-620 iso8859-11",
    "iso8859-8": "iso-8859-8-i iso-8859-8-e",
    "iso8859-6": "iso-8859-6-i iso-8859-6-e",
    "utf-8": "ascii unknown-8bit x-unknown unicode-1-1-utf-8",
}
_ENCODINGS: Final = frozendict({label: encoding for encoding, labels in _LABELS.items() for label in labels.split()})
"""The encoding that a label, or its name in Python, stands for. Mail programs write the label of an old charset for its
successor, as the WHATWG Encoding Standard describes."""
_UNDECLARED: Final = re.compile("[\udc80-\udcff]|\x1b\\$")
"""A byte that is not UTF-8, as "surrogateescape" keeps it, or the beginning of a text in ISO-2022."""

_WORD: Final = re.compile(r"=\?([^?\s*]+)(?:\*[\w-]*)?\?([bBqQ])\?([^?]*)\?=")
_WORDS: Final = re.compile(rf"{_WORD.pattern}(?:\s*{_WORD.pattern})*")
_PARAMETER: Final = re.compile(r'[;\s]([^\s=;"*]+)(?:\*(\d{1,4}))?(\*)?\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^;]*))')
_ADDRESS_TOKEN: Final = re.compile(
    r'(?<!\\)"(?:[^"\\]|\\.)*"|\((?:[^()]|\([^()]*\))*\)|<[^<>]*>|\[[^\[\]]*\]|'
    r'=\?[^?\s]+\?[bBqQ]\?[^?]*\?=|[^\s"(<\[,;:]+|.'
)
_NOT_ADDRESS: Final = re.compile(r'("[^"]*")|\([^()]*\)|^@[^:]*:')
"""Comments and a route within angle brackets; the group is a quoted name, which stays."""
_BARE_ADDRESS: Final = re.compile(r"[\w.+-]+@[\w.-]+")


class UnreadableHeader(DecodeError):
    """A header is not in the charset that it declares, or not in UTF-8 if it declares none."""

    def __init__(self, header: str, label: str) -> None:
        shown = one_line(label.encode("ascii", "replace").decode() or "utf-8", 40)
        super().__init__(f"{header} of the mail is not in {shown}. {TAKE_WHOLE}", code="M213")


def encoding_of(label: str) -> str:
    """The encoding that a charset label stands for; "" for an unknown label. No label means UTF-8."""
    label = label.strip().lower() or "utf-8"
    if label in _ENCODINGS or not label.isascii():
        return _ENCODINGS.get(label, "")
    name = ContentType.parse(f"text/plain; charset={label.removeprefix('x-')}").encoding
    return _ENCODINGS.get(name, name)


def decode_header_text(raw: bytes, label: str, header: str) -> str:
    """Decodes a piece of a header by its charset label. An unknown label allows only ASCII. Raises UnreadableHeader,
    whose message begins with `header`."""
    try:
        return check_text(raw.decode(encoding_of(label) or "ascii", WINDOWS_SIGNS), header)
    except UnicodeError:
        raise UnreadableHeader(header, label) from None


def _decode_or_keep(raw: bytes, label: str, header: str) -> str:
    """Decodes a piece of a header. If it does not fit its label, it keeps its ASCII, and `check_text` refuses it."""
    try:
        return decode_header_text(raw, label, header)
    except UnreadableHeader:
        text = raw.replace(b"\0", b"").decode("ascii", "surrogateescape")
        return text if _UNDECLARED.search(text) else f"\udcff{text}"


def check_text(text: str, header: str) -> str:
    """Checks a piece of a header, and returns it unchanged.

    Raises UnreadableHeader if it has letters of a charset that it does not declare.
    """
    if _UNDECLARED.search(text):
        raise UnreadableHeader(header, "")
    return text


def decode_words(text: str, header: str) -> str:
    """Decodes the encoded words (RFC 2047) in a header, and returns it on one line. Raises UnreadableHeader.

    Words with invalid Base64 stay.
    """
    decoded = _WORDS.sub(lambda run: _decode_run(run[0], header, decode_header_text), check_text(text, header))
    return re.sub(r"[\x00-\x1f\x7f]", " ", decoded).encode(errors="replace").decode()


def decode_valid_words(text: str) -> str:
    """Decodes the encoded words in a value that must not refuse its message. Words in a wrong charset stay encoded."""
    try:
        return decode_words(text, "a value")
    except UnreadableHeader:
        return text


def decode_name(text: str) -> tuple[str, bool]:
    """Decodes a file name, and says whether it is readable. If not, it has U+FFFD for each unknown byte."""
    try:
        return decode_words(text, "a file name"), True
    except UnreadableHeader:
        decoded = _WORDS.sub(lambda run: _decode_run(run[0], "", _decode_or_keep), text)
        return re.sub(r"[\x00-\x1f\x7f\ud800-\udfff]", "\ufffd", decoded), False


def _decode_run(run: str, header: str, decode: Callable[[bytes, str, str], str]) -> str:
    """Decodes a run of adjacent encoded words.

    Their bytes are joined first: some programs divide a letter between two.
    """
    try:
        return "".join(
            decode(b"".join(_word_bytes(kind, text) for _, kind, text in words), label, header)
            for label, words in groupby(_WORD.findall(run), lambda word: word[0].lower())
        )
    except ValueError:
        return run


def _word_bytes(kind: str, text: str) -> bytes:
    return binascii.a2b_qp(text.encode(), header=True) if kind in "qQ" else binascii.a2b_base64(f"{text}==")


def parameters(header: str, *, is_strict: bool = True) -> dict[str, str]:
    """The parameters of a header by their names in lower case. The form of RFC 2231 wins over the plain one.

    Raises UnreadableHeader for a value that does not fit its charset. Without `is_strict` it is returned in a form that
    `check_text` refuses.
    """
    plain: dict[str, str] = {}
    sections: dict[str, dict[int, tuple[bool, str]]] = {}
    for name, number, star, quoted, bare in _PARAMETER.findall(header):
        value = re.sub(r'\\([\\"])', r"\1", quoted) or bare.strip().strip('"')
        if number or star:
            sections.setdefault(name.lower(), {})[int(number or 0)] = bool(star), value
        else:
            plain.setdefault(name.lower(), value)
    decode = decode_header_text if is_strict else _decode_or_keep
    for name, found in sections.items():
        raw, label = _join_sections([found[key] for key in sorted(found)])
        plain[name] = decode(raw, label, "a file name or another parameter")
    return plain


def _join_sections(sections: list[tuple[bool, str]]) -> tuple[bytes, str]:
    """Joins the sections of one parameter in the form of RFC 2231, and returns its bytes and their charset label."""
    label = ""
    is_encoded, first = sections[0]
    if is_encoded and first.count("'") >= 2:
        label, _, first = first.split("'", 2)
    raw = b""
    for is_quoted, text in [(is_encoded, first), *sections[1:]]:
        piece = text.encode(errors="surrogateescape")
        raw += unquote_to_bytes(piece) if is_quoted else piece
    return raw, label


def mailboxes(header: str) -> list[str]:
    """The addresses of a header, without names, comments and groups. An address in angle brackets wins over the text
    before it. A word without `@` is an address only in a header that has no other one, such as `From: root`."""
    if _BARE_ADDRESS.fullmatch(header):
        return [header]
    entries: list[list[str]] = [[]]
    for token in _ADDRESS_TOKEN.findall(header):
        if token in ",;":
            entries.append([])
        elif token == ":":
            entries[-1:] = [item for item in entries[-1] if item.startswith("<")], []
        elif not token.startswith("(") and not _WORD.fullmatch(token):
            entries[-1].append(token)
    found = [address for entry in entries for address in _entry_addresses(entry)]
    texts = ["".join(entry).strip(' \t"') for entry in entries]
    words = [text for text in texts if re.fullmatch(r"[\w.+@\udc80-\udcff-]+", text)]
    return found or words


def _entry_addresses(tokens: list[str]) -> list[str]:
    if bracketed := [token[1:-1] for token in tokens if len(token) > 1 and token.startswith("<")]:
        bare = [_NOT_ADDRESS.sub(r"\1", address).strip() for address in bracketed]
        return [address for address in bare if address and not address.endswith(";")]
    words = ["".join(word) for is_space, word in groupby(tokens, str.isspace) if not is_space]
    joined = re.sub(r"\0(?=[.@])|(?<=[.@])\0(?![^\0]*@)", "", "\0".join(words)).split("\0")  # `ann @ example . org`
    return [word.strip("<>'") for word in joined if "@" in word and not word.endswith('"')]
