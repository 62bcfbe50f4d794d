"""Chooses the encoding of a message by its MSH-18. The names are from HL7 table 0211."""

import codecs
import re
from contextlib import suppress
from typing import Final

from msgspec import Struct

from esb import ContentType, DecodeError, as_declared, sized_cache

_ENCODINGS: Final = {
    **{f"8859/{number}": f"iso8859-{number}" for number in (*range(1, 10), 15)},
    "UNICODE": "utf-8", "UNICODE UTF-8": "utf-8", "ISO IR100": "iso8859-1", "ISO IR192": "utf-8",
    "ISO IR87": "iso2022_jp", "ISO IR159": "iso2022_jp_2", "GB 18030-2000": "gb18030", "KS X 1001": "euc_kr",
    "BIG-5": "big5", "ISO IR6": "ascii",
}  # fmt: skip
WINDOWS_SUPERSETS: Final = frozendict({"iso8859-1": "cp1252", "iso8859-9": "cp1254"})
"""Programs of Windows send these encodings under the name of the first. They only have letters in place of controls."""
_CONTROL_BYTE: Final = re.compile(rb"[\x80-\x9f]")


class Charsets(Struct, frozen=True):
    """Chooses the encoding of an HL7 message by its MSH-18, and decodes the message.

    `default` is the encoding where MSH-18 is empty, ASCII or unknown, and for all messages without `use_msh_18`.
    """

    default: str = "utf-8"
    use_msh_18: bool = True

    def encoding(self, names: list[str]) -> str:
        """The encoding for the repetitions of MSH-18. Japanese senders name theirs in a later one."""
        if not self.use_msh_18:
            return self.default
        for name in names:
            if not name:
                continue
            found = _encoding_named(name.strip().upper()[:40])
            if found:
                return found
        return self.default

    def decode(self, raw: bytes, names: list[str], line: int) -> tuple[str, str]:
        """The text of a message and its encoding. Raises DecodeError when the bytes contradict the encoding."""
        encoding = self.encoding(names)
        if encoding.startswith("iso8859") and not raw.isascii() and _CONTROL_BYTE.search(raw) and not _is_utf_8(raw):
            encoding = WINDOWS_SUPERSETS.get(encoding, encoding)
            self._refuse_wrong_letters(raw, encoding, line)
        try:
            text = raw.decode(encoding)
        except UnicodeError as error:
            line += max(len(raw[: getattr(error, "start", 0) + 1].splitlines()) - 1, 0)
            reason = f"line {line} is not {encoding}. {self._advice(encoding)}"
            raise DecodeError(reason, code="M213", line=line) from None
        if len(text) == len(raw) and not raw.isascii() and _is_utf_8(raw):
            reason = f"the message is in UTF-8, not in {encoding}. {self._advice(encoding)}"
            raise DecodeError(reason, code="M213", line=line)
        return text, encoding

    def _advice(self, encoding: str) -> str:
        return "Write its encoding in the read step" + ("" if encoding == self.default else ", and use_msh_18 = false")

    def _refuse_wrong_letters(self, raw: bytes, encoding: str, line: int) -> None:
        try:
            for _ in as_declared([raw], encoding):
                pass
        except DecodeError as error:
            also = ", and use_msh_18 = false" if self.use_msh_18 else ""
            raise DecodeError(f"{error.errors[0].message}{also}", code="M213", line=line) from None


@sized_cache(64)
def _encoding_named(name: str) -> str:
    """Returns Python's encoding for a name in MSH-18.

    It is "" for ASCII, which many senders declare whatever they send, and for a name that is not usable.
    """
    encoding = _ENCODINGS.get(name) or (name and ContentType.parse(f"text/plain; charset={name}").encoding)
    return encoding if encoding and encoding != "ascii" and "MSH\r".encode(encoding) == b"MSH\r" else ""


def _is_utf_8(raw: bytes) -> bool:
    with suppress(UnicodeDecodeError):
        return bool(codecs.utf_8_decode(raw, None, True))
    return False
