"""The steps `pgp_decrypt` and `pgp_verify`."""

from __future__ import annotations

import bz2
import os
import re
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from tempfile import TemporaryFile
from typing import IO, Final

from esb_plugins.steps.pgp import verdict
from esb_plugins.steps.pgp.gnupg import GpgFault, Report
from esb_plugins.steps.pgp.keyring import FAULT_CODE, Imported, Keyring
from esb_plugins.steps.pgp.options import DecryptOptions, VerifyOptions

from esb import Context, Decompressor, Message, MessageError, Parked, Size, file_of

_COMPRESSED, _LITERAL, _CLEAR_TEXT = 8, 11, 63
"""Types of packets. gpg puts the last one before a clear text, whose CRs it keeps."""
_STORED, _BZIP2 = 0, 3
_CHUNK_BYTES: Final = 262_144
_TO_THE_END: Final = 1 << 62
_LONE_CR: Final = re.compile(rb"\r[^\r\n]")

MAX_WHOLE_BYTES: Final = Size(256_000_000)
"""The default of `max_size` for a content that is held in memory. OpenPGP compresses, so a small body can be large."""
MAX_STREAMED_BYTES: Final = Size(10_000_000_000)
"""The default of `max_size` for a content that a split reads in pieces."""
CHUNK_BYTES: Final = 262_144
_BINARY_MODE: Final = "62"
_NO_SPACE: Final = "the folder for temporary files is full; make room, or set TMPDIR"


def has_lone_cr(packets: IO[bytes]) -> bool:
    """Looks at the text in the packets of a message (RFC 4880, 4.2). gpg removes each CR from a body in text mode, also
    one without LF, as between the segments of HL7. It has no option against that, and does not report it. Takes packets
    that gpg has accepted, without armor and encryption. Raises ValueError for bad compressed data."""
    last = b""
    for chunk in _text(packets):
        if _LONE_CR.search(last + chunk):
            return True
        last = chunk[-1:]
    return False


def _text(packets: IO[bytes]) -> Iterator[bytes]:
    while tag := _number(packets):
        kind, body = tag & 0x3F if tag & 0x40 else tag >> 2 & 0x0F, file_of(_body(packets, tag))
        if kind == _COMPRESSED:
            yield from _text(_decompressed(body))
        elif kind == _LITERAL:
            body.read(1)
            body.read(_number(body) + 4)  # the name and the time
            yield from _chunks(body)
        if kind in (_COMPRESSED, _LITERAL, _CLEAR_TEXT):
            return
        deque(_chunks(body), 0)


def _decompressed(body: IO[bytes]) -> IO[bytes]:
    method = _number(body)
    if method == _BZIP2:
        return bz2.BZ2File(body)
    return body if method == _STORED else file_of(Decompressor("deflate").unpack(_chunks(body)))


def _body(packets: IO[bytes], tag: int) -> Iterator[bytes]:
    if not tag & 0x40:  # the old format
        yield from _chunks(packets, _TO_THE_END if tag & 3 == 3 else _number(packets, 1 << (tag & 3)))
        return
    while 224 <= (size := _number(packets)) < 255:  # partial lengths
        yield from _chunks(packets, 1 << (size & 0x1F))
    if size >= 192:
        size = _number(packets, 4) if size == 255 else (size - 192) * 256 + _number(packets) + 192
    yield from _chunks(packets, size)


def _chunks(file: IO[bytes], size: int = _TO_THE_END) -> Iterator[bytes]:
    while chunk := file.read(min(size, _CHUNK_BYTES)):
        size -= len(chunk)
        yield chunk


def _number(file: IO[bytes], size: int = 1) -> int:
    return int.from_bytes(file.read(size))


class Unwrap:
    """Replaces a body by its content. That goes to a file without a name first: the signature stands at its end."""

    def __init__(self, options: DecryptOptions | VerifyOptions, keyring: Keyring, context: Context) -> None:
        self._max_size = options.max_size
        self._keyring = keyring
        self._secrets = {use.role: use.secret for use in keyring.uses}
        self.key_ends = keyring.ends

    def apply(self, message: Message) -> Sequence[Message]:
        """Raises MessageError or Parked."""
        with self._content([message.written()], self._max_size or MAX_WHOLE_BYTES) as file:
            content = file.read()
        return (
            message.with_(body=content, changed=True, format="", codec=None, memory=None, tree=None, media_type=""),
        )

    def unwrap(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Like `apply`, in pieces. The first one comes when all of the body has been checked. A split cannot park, and
        quarantines the message for any error."""
        try:
            with self._content(chunks, self._max_size or MAX_STREAMED_BYTES) as file:
                while chunk := file.read(CHUNK_BYTES):
                    yield chunk
        except Parked as park:
            raise MessageError(park.reason.removeprefix(f"{FAULT_CODE} "), code=FAULT_CODE) from park

    @contextmanager
    def _content(self, chunks: Iterable[bytes], max_size: Size) -> Iterator[IO[bytes]]:
        with self._keyring.working():
            content = TemporaryFile()  # noqa: SIM115
        with content:
            with self._keyring.working(), TemporaryFile() as source:
                source.writelines(chunks)
                self._run(source, content, max_size)
            yield content

    def _run(self, source: IO[bytes], content: IO[bytes], max_size: Size) -> None:
        with self._keyring.working(source.tell()) as seconds:
            keys = self._keyring.load()
            checks = keys.home.verify_options if "verify" in self._secrets else ["--skip-verify"]
            arguments = [f"--max-output={max_size + 1:d}", *checks, "--decrypt"]
            if "decrypt" not in self._secrets:
                arguments.insert(0, "--no-autostart")
            report = keys.home.run(arguments, source, content, keys.passphrase, seconds)
            if report.exceeds_limit or os.fstat(content.fileno()).st_size > max_size:
                text = f"the content of the OpenPGP body is larger than {max_size}; raise max_size of the step"
                raise MessageError(text, code="M860", place="body")
            if report.lacks_space:
                raise GpgFault(_NO_SPACE)
            self._check(report, keys)
            if report.lines("PLAINTEXT")[0][0] != _BINARY_MODE and self._joins_lines(source, keys, seconds):
                text = "the OpenPGP body is in text mode, which drops its line ends (CR); have it sent in binary mode"
                raise MessageError(text, code="M860", place="body")

    def _joins_lines(self, source: IO[bytes], keys: Imported, seconds: float) -> bool:
        with TemporaryFile() as unwrapped:
            command = ["--unwrap", "--decrypt"] if "decrypt" in self._secrets else ["--dearmor"]
            report = keys.home.run(command, source, unwrapped, keys.passphrase, seconds)
            if report.lacks_space:
                raise GpgFault(_NO_SPACE)
            try:
                return has_lone_cr(unwrapped)
            except (ValueError, EOFError) as error:
                raise MessageError(f"the OpenPGP body is damaged: {error}", code="M860", place="body") from error

    def _check(self, report: Report, keys: Imported) -> None:
        if "decrypt" in self._secrets:
            verdict.check_decrypted(report, self._secrets["decrypt"])
        elif report.lines("ENC_TO", "BEGIN_DECRYPTION"):
            raise MessageError("the body is encrypted; it needs pgp_decrypt", code="M860", place="body")
        else:
            verdict.check_whole(report)
        if "verify" in self._secrets:
            verdict.check_signed(report, keys.fingerprints("verify"), self._secrets["verify"])
