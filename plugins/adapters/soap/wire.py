"""Converts between envelopes and the bodies of HTTP, with the attachments and signatures that the options ask for."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final, TypeVar, cast

from esb_plugins.adapters.http.body import MAX_INLINE_BYTES
from esb_plugins.adapters.soap.envelope import SOAP_1_1, Envelope, Fault, Version, read_envelope, write_envelope
from esb_plugins.adapters.soap.mtom import MULTIPART, find_attachments, inline_attachments, join_parts, split_parts
from esb_plugins.adapters.soap.options import SoapOptions
from esb_plugins.adapters.soap.security import read_security, write_security, write_timestamp
from esb_plugins.formats.xml.parser import Element, Parser
from lxml import etree

from esb import ContentType, Context, DecodeError, OptionError, Unavailable, install_hint

T = TypeVar("T")
MAX_NAMESPACE_CHARS: Final = 1024
"""Each tag and each detached element repeats the name of its namespace."""
_PARSER: Final = Parser()


async def compute(context: Context, size: int, call: Callable[..., T], *arguments: Any) -> T:
    """Runs the work on a large body in a thread, so that it does not block the event loop."""
    return call(*arguments) if size <= MAX_INLINE_BYTES else cast("T", await context.thread(call, *arguments))


def parse_xml(body: bytes, content_type: str) -> Element:
    """Raises DecodeError."""
    return _PARSER.parse(ContentType.parse(content_type).to_utf_8(body))


def unpack(body: bytes, content_type: str, limit: int) -> Envelope:
    """The envelope in a body, with its attachments inside. Raises Fault."""
    attachments: dict[str, bytes] = {}
    if ContentType.parse(content_type).name == MULTIPART:
        part, attachments = split_parts(content_type, body)
        body, content_type = part.content, part.media_type
    try:
        root = parse_xml(body, content_type)
    except DecodeError as error:
        raise Fault("Sender", str(error)) from error
    if any(len(uri) > MAX_NAMESPACE_CHARS for _, (_, uri) in etree.iterwalk(root, events=("start-ns",))):
        raise Fault("Sender", f"the name of a namespace has over {MAX_NAMESPACE_CHARS} characters")
    inline_attachments(root, attachments, limit)
    return read_envelope(root)


class Wire:
    """Packs, signs and verifies envelopes. Raises OptionError when a certificate or key cannot be used."""

    def __init__(self, options: SoapOptions, context: Context) -> None:
        self._options = options
        self._context = context
        self._trusted = [context.folder / name for name in options.trust]
        if options.sign is not None or options.trust:
            _require_xmlsec("trust" if options.trust else "sign")

    def check_files(self) -> None:
        """Raises OptionError unless the certificates can be read, and the key belongs to ours."""
        try:
            for file in self._trusted:
                from esb_plugins.adapters.soap import signature

                signature.read_certificate(file)
        except Unavailable as error:
            raise OptionError("trust", str(error)) from error
        if (sign := self._options.sign) is not None:
            try:
                envelope = unpack(*self.pack(SOAP_1_1, b""), 0)
                self._verify(envelope, [self._context.folder / sign.cert], allow_sha1=True)
            except Unavailable as error:
                raise OptionError("sign", str(error)) from error
            except Fault as error:
                raise OptionError("sign", f"{sign.key} is not the key of {sign.cert}") from error

    def pack(
        self, version: Version, content: bytes, blocks: Sequence[bytes] = (), *, token: str = "", action: str = ""
    ) -> tuple[bytes, str]:
        """The body and the Content-Type for an envelope. `token` is a UsernameToken. Raises Invalid for an attachment
        that is not Base64, and Unavailable when it cannot be signed."""
        options, context = self._options, self._context
        if options.sign is not None:
            token = write_timestamp(context.clock.now(), float(options.tolerance)) + token
        xml = write_envelope(version, [*blocks, write_security(token)] if token else blocks, content)
        named = f'; action="{action}"' if action and version is not SOAP_1_1 else ""
        if options.sign is not None or options.mtom:
            envelope = read_envelope(etree.fromstring(xml, etree.XMLParser(huge_tree=True)))
            attachments = find_attachments(envelope.body, options.mtom)
            if options.sign is not None:
                password = "" if options.sign.password is None else context.secret(options.sign.password)
                from esb_plugins.adapters.soap import signature

                signature.sign(envelope, options.sign, context.folder, password)
            if options.mtom:
                body, content_type = join_parts(envelope.root, attachments, version.media_type + named)
                return body, content_type + named
            xml = etree.tostring(envelope.root, encoding="utf-8", xml_declaration=True)
        return xml, f"{version.media_type}; charset=utf-8{named}"

    def verify(self, envelope: Envelope) -> tuple[str, Sequence[Element]]:
        """The name of the certificate that has signed the Body, and the signed elements. Without `trust` there is no
        name, and all header blocks count. Raises Fault, and Unavailable when a certificate cannot be read."""
        if not self._trusted:
            return "", envelope.blocks
        return self._verify(envelope, self._trusted, allow_sha1=self._options.allow_sha1)

    def _verify(self, envelope: Envelope, files: Sequence[Path], *, allow_sha1: bool) -> tuple[str, Sequence[Element]]:
        security = read_security(envelope, self._context.clock.now(), float(self._options.tolerance))
        from esb_plugins.adapters.soap import signature

        file, signed = signature.verify(envelope, security, files, allow_sha1=allow_sha1)
        return file.stem, signed


def _require_xmlsec(option: str) -> None:
    try:
        import xmlsec  # noqa: F401
    except ImportError as error:
        message = f"signatures need the package xmlsec: {error}"
        raise OptionError(option, message, install_hint("soap"), code="E204") from error
