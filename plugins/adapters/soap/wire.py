"""Converts between envelopes and the bodies of HTTP, with the attachments and signatures that the options ask for."""

import codecs
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple, cast

from esb_plugins.adapters.http.serving.body import MAX_INLINE_BYTES
from esb_plugins.adapters.soap.envelope import (
    SOAP_1_1,
    Fault,
    MimePart,
    SoapEnvelope,
    SoapVersion,
    read_envelope,
    reparse,
    write_envelope,
)
from esb_plugins.adapters.soap.mtom import (
    MULTIPART,
    extract_attachments,
    find_attachments,
    inline_attachments,
    join_parts,
    parameter,
    split_parts,
)
from esb_plugins.adapters.soap.options import SoapOptions
from esb_plugins.adapters.soap.security import Security, read_security, security_fault, write_security, write_timestamp
from esb_plugins.formats.xml.parser import Element, Parser, to_utf8
from lxml import etree
from msgspec.structs import replace
lazy from esb_plugins.adapters.soap import signature

from esb import ContentType, Context, DecodeError, OptionError, Unavailable, install_hint

_PADDING: Final = " \t\r\n\0\ufeff"
_DECLARATION: Final = re.compile(r"\A<\?xml\s[^>]*>")
_CONTROL: Final = re.compile(
    "[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]"
    r"|&#(?:x0*(?:[0-8bcef]|1[0-9a-f]|fff[ef]|d[89a-f][0-9a-f]{2})|0*(?:[0-8]|1[124-9]|2[0-9]|3[01]|6553[45]));",
    re.IGNORECASE,
)

MAX_NAMESPACE_CHARS: Final = 1024
"""Each tag and each detached element repeats the name of its namespace."""
_PARSER: Final = Parser()


class Repair(NamedTuple):
    """The repairs that were needed to parse a response.

    `change` describes a change to its content. `wrong_byte` has the place of a byte that is not in its encoding: the
    response then has U+FFFD for letters, and only its structure is reliable.
    """

    change: str = ""
    wrong_byte: str = ""


def repair_xml(body: bytes, content_type: str) -> tuple[bytes, Repair]:
    """Makes XML in UTF-8 of a response that is nearly XML. The service has done its work, and would answer the same
    again."""
    is_wide = body.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    with suppress(DecodeError):
        body = to_utf8(ContentType.parse(content_type).to_utf_8(body if is_wide else body.lstrip(b" \t\r\n")), None)
    content = _DECLARATION.sub("", body.decode("utf-8", "replace").strip(_PADDING))
    text, controls = _CONTROL.subn("\ufffd", content)
    change = "characters that XML does not have were replaced by U+FFFD" if controls else ""
    return text.encode(), Repair(change, _find_wrong_byte(body))


def _find_wrong_byte(body: bytes) -> str:
    """Describes the first byte that is not UTF-8; "" if there is none."""
    try:
        body.decode()
    except UnicodeDecodeError as error:
        line = body.count(b"\n", 0, error.start) + 1
        fault = f"line {line} of the response is not in its encoding (byte 0x{body[error.start]:02X})"
        return f"{fault}. The service must name the true charset in its Content-Type"
    return ""


async def compute[T](context: Context, size: int, call: Callable[..., T], *arguments: Any) -> T:
    """Calls a function directly, or in a thread if `size` is large, so that a large body does not block the event
    loop.
    """
    return call(*arguments) if size <= MAX_INLINE_BYTES else cast("T", await context.thread(call, *arguments))


def parse_xml(body: bytes, content_type: str) -> Element:
    """Parses a body as XML, in the charset of its Content-Type, and returns the root. Raises DecodeError."""
    return _PARSER.parse(ContentType.parse(content_type).to_utf_8(body))


def parse_outgoing(body: bytes, content_type: str) -> Element:
    """Parses a body that is to be sent as XML, and keeps its CDATA sections, on which some receivers insist."""
    root = _PARSER.parse_whole(ContentType.parse(content_type).to_utf_8(body))
    etree.strip_tags(root, cast(Any, etree.Comment), cast(Any, etree.PI))
    return root


def unpack(body: bytes, content_type: str, limit: int, *, is_response: bool = False) -> SoapEnvelope:
    """Parses an HTTP body, plain or multipart, to an envelope with its attachments. Raises Fault.

    A response cannot be refused, so it is repaired where that is possible, and may have MTOM parts that nothing refers
    to.
    """
    parts: Sequence[MimePart] = ()
    is_mtom = False
    if ContentType.parse(content_type).name == MULTIPART:
        is_mtom = "xop+xml" in parameter(content_type, "type")
        part, parts = split_parts(content_type, body)
        body = part.content
        content_type = part.media_type
    try:
        root, repair = _parse_response(body, content_type) if is_response else (parse_xml(body, content_type), Repair())
    except DecodeError as error:
        raise Fault("Sender", str(error)) from error
    if any(len(uri) > MAX_NAMESPACE_CHARS for _, (_, uri) in etree.iterwalk(root, events=("start-ns",))):
        raise Fault("Sender", f"the name of a namespace has over {MAX_NAMESPACE_CHARS} characters")
    others = inline_attachments(root, parts, limit)
    if others and is_mtom and not is_response:
        raise Fault("Sender", f'no xop:Include refers to the attachment "{others[0].id[:100]}", so it would be lost')
    envelope = read_envelope(root)
    return replace(envelope, attachments=others, repair=repair.change, wrong_byte=repair.wrong_byte)


def _parse_response(body: bytes, content_type: str) -> tuple[Element, Repair]:
    try:
        return parse_xml(body, content_type), Repair()
    except DecodeError:
        repaired, repair = repair_xml(body, content_type)
        return _PARSER.parse(repaired), repair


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
        self,
        version: SoapVersion,
        content: bytes,
        blocks: Sequence[bytes] = (),
        *,
        security: Security = Security(),
        action: str = "",
        attachments: Sequence[MimePart] = (),
    ) -> tuple[bytes, str]:
        """Builds the envelope with its security header, signature and attachments. Returns the HTTP body and its
        Content-Type.

        Raises Invalid for an attachment that cannot be sent, and Unavailable when it cannot be signed.
        """
        options = self._options
        context = self._context
        tokens = security.tokens
        if options.sign is not None or security.has_timestamp:
            tokens = write_timestamp(context.clock.now(), float(options.tolerance)) + tokens
        if tokens:
            blocks = [*blocks, write_security(tokens, is_mandatory=security.is_mandatory or options.sign is not None)]
        xml = write_envelope(version, blocks, content)
        named = f'; action="{action}"' if action and version is not SOAP_1_1 else ""
        if options.sign is not None or options.mtom:
            envelope = read_envelope(reparse(xml))
            binary = find_attachments(envelope.body, options.mtom)
            if options.sign is not None:
                password = "" if options.sign.password is None else context.secret(options.sign.password)
                signature.sign(envelope, options.sign, context.folder, password)
            attachments = [*extract_attachments(binary), *attachments]
            xml = etree.tostring(envelope.root, encoding="utf-8", xml_declaration=not options.mtom)
        if options.mtom or attachments:
            body, content_type = join_parts(xml, attachments, version.media_type + named, is_mtom=bool(options.mtom))
            return body, content_type + named
        return xml, f"{version.media_type}; charset=utf-8{named}"

    def verify(self, envelope: SoapEnvelope) -> tuple[str, Sequence[Element]]:
        """Verifies an envelope's signature, and returns the name of the certificate that made it, and the signed
        elements.

        Without `trust` there is no name, and all header blocks count. Raises Fault, and Unavailable when a certificate
        cannot be read.
        """
        if not self._trusted:
            return "", envelope.all_blocks
        if envelope.attachments:
            raise security_fault("FailedCheck", "the signature does not cover an attachment outside of MTOM")
        return self._verify(envelope, self._trusted, allow_sha1=self._options.allow_sha1)

    def _verify(
        self, envelope: SoapEnvelope, files: Sequence[Path], *, allow_sha1: bool
    ) -> tuple[str, Sequence[Element]]:
        security = read_security(envelope, self._context.clock.now(), float(self._options.tolerance))
        file, signed = signature.verify(envelope, security, files, allow_sha1=allow_sha1)
        return file.stem, signed


def _require_xmlsec(option: str) -> None:
    try:
        import xmlsec  # noqa: F401, PLC0415
    except ImportError as error:
        message = f"signatures need the package xmlsec: {error}"
        raise OptionError(option, message, install_hint("soap"), code="E204") from error
