"""Reads the headers of a received mail. Pure functions.

The newer policies of the package `email` raise errors for headers that mail programs write, and `getaddresses` gives
other results in each version of Python.
"""

from __future__ import annotations

import binascii
import re
from contextlib import suppress
from itertools import groupby
from typing import Final
from urllib.parse import unquote_to_bytes

from esb import ContentType

_LABELS: Final = {
    ("cp1252", "latin-1"): "iso8859-1",
    ("cp1254", "iso8859-9"): "iso8859-9",
    ("gb18030",): "gb2312 gbk x-gbk gb_2312-80 csgb2312",
    ("cp949",): "euc_kr ks_c_5601-1989 windows-949 x-windows-949",
    ("shift_jis", "cp932"): "shift_jis x-sjis",
    ("cp932",): "windows-31j cswindows31j",
    ("euc_jp", "euc_jis_2004"): "euc_jp x-euc-jp",
    ("iso2022_jp_ext", "iso2022_jp_2004"): "iso2022_jp cp50220 cp50221",
    ("big5", "cp950", "big5hkscs"): "big5 x-x-big5 cn-big5",
    ("cp874",): "windows-874 dos-874 tis-620 iso8859-11",
    ("iso8859-8",): "iso-8859-8-i iso-8859-8-e",
    ("iso8859-6",): "iso-8859-6-i iso-8859-6-e",
    ("mac-roman",): "x-mac-roman",
    ("mac-cyrillic",): "x-mac-cyrillic",
    ("utf-8",): "ascii unknown-8bit x-unknown unicode-1-1-utf-8",
}
_ENCODINGS: Final = {label: encodings for encodings, labels in _LABELS.items() for label in labels.split()}
"""The encodings to try for a label, or for its name in Python. Programs write the label of an old charset, and use
the letters of its successor."""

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


def encodings_of(label: str) -> tuple[str, ...]:
    """The encodings that a label may mean; none for an unknown label. No label means UTF-8."""
    label = label.strip().lower() or "utf-8"
    if label in _ENCODINGS or not label.isascii():
        return _ENCODINGS.get(label, ())
    name = ContentType.parse(f"text/plain; charset={label.removeprefix('x-')}").encoding
    return _ENCODINGS.get(name, (name,) if name else ())


def decode_text(raw: bytes, label: str) -> str:
    """Decodes bytes by a charset label. Raises ValueError for an unknown label, or for bytes not in the charset."""
    for encoding in encodings_of(label):
        with suppress(UnicodeError):
            # Windows writes signs such as ① in rows that only JIS X 0213 has.
            return (raw.replace(b"\x1b$B", b"\x1b$(Q") if encoding == "iso2022_jp_2004" else raw).decode(encoding)
    raise ValueError(f"not in {label or 'utf-8'}")


def decode_header_text(raw: bytes, label: str = "") -> str:
    """Decodes a piece of a header. Old programs use windows-1252 or ISO-2022-JP without declaring it. Bytes that fit
    no other label become U+FFFD, and never letters of another charset."""
    if not label and b"\x1b$" in raw:
        label = "iso-2022-jp"
    for tried in (label, "utf-8"):
        with suppress(ValueError):
            return decode_text(raw, tried)
    encoding = (encodings_of(label) or ("ascii",))[-1]
    return raw.decode("windows-1252" if encoding == "utf-8" else encoding, "replace")


def decode_words(header: str) -> str:
    """Decodes the encoded words (RFC 2047) in a header, and returns it on one line.

    Words that cannot be decoded stay.
    """
    return re.sub(r"[\x00-\x1f\x7f]", " ", _WORDS.sub(_decode_run, header)).encode(errors="replace").decode()


def _decode_run(found: re.Match[str]) -> str:
    """Decodes a run of adjacent encoded words.

    Their bytes are joined first: some programs divide a letter between two.
    """
    try:
        return "".join(
            decode_header_text(b"".join(_word_bytes(kind, text) for _, kind, text in words), label)
            for label, words in groupby(_WORD.findall(found[0]), lambda word: word[0].lower())
        )
    except ValueError:
        return found[0]


def _word_bytes(kind: str, text: str) -> bytes:
    return binascii.a2b_qp(text.encode(), header=True) if kind in "qQ" else binascii.a2b_base64(f"{text}==")


def parameters(header: str) -> dict[str, str]:
    """The parameters of a header by their names in lower case. The form of RFC 2231 wins over the plain one."""
    plain: dict[str, str] = {}
    sections: dict[str, dict[int, tuple[bool, str]]] = {}
    for name, number, star, quoted, bare in _PARAMETER.findall(header):
        value = re.sub(r'\\([\\"])', r"\1", quoted) or bare.strip().strip('"')
        if number or star:
            sections.setdefault(name.lower(), {})[int(number or 0)] = bool(star), value
        else:
            plain.setdefault(name.lower(), value)
    return plain | {name: _join_sections([found[key] for key in sorted(found)]) for name, found in sections.items()}


def _join_sections(sections: list[tuple[bool, str]]) -> str:
    """Joins and decodes the sections of one parameter in the form of RFC 2231."""
    label = ""
    is_encoded, first = sections[0]
    if is_encoded and first.count("'") >= 2:
        label, _, first = first.split("'", 2)
    pieces = [(is_encoded, first), *sections[1:]]
    return decode_header_text(
        b"".join(unquote_to_bytes(text) if is_quoted else text.encode() for is_quoted, text in pieces), label
    )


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
    words = [text for text in texts if re.fullmatch(r"[\w.+@-]+", text)]
    return found or words


def _entry_addresses(tokens: list[str]) -> list[str]:
    if bracketed := [token[1:-1] for token in tokens if len(token) > 1 and token.startswith("<")]:
        bare = [_NOT_ADDRESS.sub(r"\1", address).strip() for address in bracketed]
        return [address for address in bare if address and not address.endswith(";")]
    words = ["".join(word) for is_space, word in groupby(tokens, str.isspace) if not is_space]
    joined = re.sub(r"\0(?=[.@])|(?<=[.@])\0(?![^\0]*@)", "", "\0".join(words)).split("\0")  # `ann @ example . org`
    return [word.strip("<>'") for word in joined if "@" in word and not word.endswith('"')]
