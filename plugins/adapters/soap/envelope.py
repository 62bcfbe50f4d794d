"""Reads and writes the envelopes and faults of SOAP 1.1 and 1.2. Pure functions."""

import re
from collections.abc import Mapping, Sequence
from typing import Final
from xml.sax.saxutils import escape, quoteattr

from esb_plugins.formats.xml.parser import Element
from lxml import etree
from msgspec import Struct

WSA: Final = "http://www.w3.org/2005/08/addressing"
OASIS: Final = "http://docs.oasis-open.org/wss/2004/01/oasis-200401-wss"
WSSE: Final = f"{OASIS}-wssecurity-secext-1.0.xsd"
WSU: Final = f"{OASIS}-wssecurity-utility-1.0.xsd"
NOT_DELIVERED: Final = "{urn:esb}NotDelivered"
NO_RESPONSE: Final = "{urn:esb}NoResponse"
"""The details of the faults with which a source answers a request that it has stored."""
MAX_HEADER_BLOCKS: Final = 100
_ROOT_OF_ENCODING: Final = "{http://schemas.xmlsoap.org/soap/encoding/}root"
"""The attribute that is 0 for a value of a reference in rpc/encoded."""
NOT_XML: Final = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")
_CODES_OF_1_1: Final = frozendict({"Sender": "Client", "Receiver": "Server", "DataEncodingUnknown": "Client"})
_CODES_OF_1_2: Final = frozendict({"Client": "Sender", "Server": "Receiver"})
_CODES: Final = ("Sender", "Receiver", "VersionMismatch", "MustUnderstand", "DataEncodingUnknown")


class SoapVersion(Struct, frozen=True):
    """A version of SOAP, 1.1 or 1.2, with its namespace and media type.

    `role` is the attribute that addresses a header block; `own_roles` are its values that mean us.
    """

    name: str
    namespace: str
    media_type: str
    role: str
    own_roles: tuple[str, ...]

    def tag(self, name: str) -> str:
        return f"{{{self.namespace}}}{name}"


_ENVELOPE_1_2: Final = "http://www.w3.org/2003/05/soap-envelope"
SOAP_1_1: Final = SoapVersion(
    "1.1",
    "http://schemas.xmlsoap.org/soap/envelope/",
    "text/xml",
    "actor",
    ("", "http://schemas.xmlsoap.org/soap/actor/next"),
)
SOAP_1_2: Final = SoapVersion(
    "1.2",
    _ENVELOPE_1_2,
    "application/soap+xml",
    "role",
    ("", f"{_ENVELOPE_1_2}/role/next", f"{_ENVELOPE_1_2}/role/ultimateReceiver"),
)
VERSIONS: Final[Mapping[str, SoapVersion]] = frozendict({"1.1": SOAP_1_1, "1.2": SOAP_1_2})
_BY_TAG: Final = frozendict({version.tag("Envelope"): version for version in VERSIONS.values()})
_PROTOCOL_NAMESPACES: Final = (SOAP_1_1.namespace, SOAP_1_2.namespace, WSA, WSSE, WSU)


class Payload(Struct, frozen=True):
    """An XML element serialised as a document of its own, in UTF-8, with its tag.

    The default stands for an empty Body.
    """

    tag: str = ""
    xml: bytes = b""


class MimePart(Struct, frozen=True):
    """A part of a multipart message. `name` is its file name, and `location` its Content-Location."""

    id: str
    media_type: str
    content: bytes
    name: str = ""
    location: str = ""


class Fault(Exception):
    """A SOAP fault. `code` is its name in SOAP 1.2, or "" for a code of the application's own, which is then the first
    of the tags in `subcodes`. `written_code` is the code as a service has written it, without its prefix."""

    def __init__(
        self,
        code: str,
        reason: str,
        subcodes: Sequence[str] = (),
        details: Sequence[Payload] = (),
        written_code: str = "",
    ) -> None:
        super().__init__(reason)
        self.code = code
        self.written_code = written_code
        self.reason = reason
        self.subcodes = subcodes
        self.details = details


class SoapEnvelope(Struct, frozen=True):
    """A parsed envelope. `blocks` are the header blocks that are addressed to us; `content` is the first element of
    `body`. `attachments` are the parts that no xop:Include refers to. `repair` says what was changed to read it.
    `wrong_byte` has the place of a byte that is not in its encoding, so that its texts must not be passed on."""

    version: SoapVersion
    root: Element
    blocks: Sequence[Element]
    body: Element
    content: Element | None
    attachments: Sequence[MimePart] = ()
    repair: str = ""
    wrong_byte: str = ""

    @property
    def all_blocks(self) -> list[Element]:
        """The header blocks for all roles."""
        return list(self.root[0]) if len(self.root) > 1 else []

    @property
    def tag(self) -> str:
        return "" if self.content is None else str(self.content.tag)

    def addressing(self, name: str) -> str:
        """The text of a header block of WS-Addressing, or ""."""
        return next(
            (str("".join(item.itertext())).strip() for item in self.blocks if item.tag == f"{{{WSA}}}{name}"), ""
        )

    def mandatory_tags(self) -> list[str]:
        """The tags of the header blocks that must be understood."""
        attribute = self.version.tag("mustUnderstand")
        return [block.tag for block in self.blocks if block.get(attribute, "").strip() in ("1", "true")]


def local_name(tag: str) -> str:
    return tag.rpartition("}")[2]


def namespace_of(tag: str) -> str:
    return tag.rpartition("}")[0][1:]


def qualified(namespace: str, name: str) -> str:
    return f"{{{namespace}}}{name}" if namespace else name


def reparse(xml: bytes) -> Element:
    """Parses XML without limits, and returns its root. It is only for a document that was checked when it was first
    parsed.
    """
    return etree.fromstring(xml, etree.XMLParser(huge_tree=True, strip_cdata=False))


def resolve_name(element: Element, text: str) -> str:
    """The tag for `prefix:name` in the text or an attribute of this element."""
    prefix, _, name = text.strip().rpartition(":")
    return qualified(element.nsmap.get(prefix or None, ""), name)


def xml_text(text: str) -> str:
    """Escapes a text for the content of an element. Characters that XML does not have are replaced."""
    return escape(NOT_XML.sub("\ufffd", text), {"\r": "&#13;"})


def detach(element: Element | None) -> Payload:
    """Serialises an element as a document of its own, with the prefixes of its ancestors, which xsi:type values may
    use.
    """
    if element is None:
        return Payload()
    xml = etree.tostring(element, encoding="utf-8", with_tail=False)
    for prefix, namespace in element.nsmap.items():
        if prefix and namespace in _PROTOCOL_NAMESPACES and f"{prefix}:".encode() not in xml:
            xml = xml.replace(f' xmlns:{prefix}="{namespace}"'.encode(), b"", 1)
    return Payload(element.tag, xml)


def is_envelope(root: Element) -> bool:
    return root.tag in _BY_TAG


def read_envelope(root: Element) -> SoapEnvelope:
    """Splits a parsed document into its SOAP version, header blocks and Body.

    Raises Fault unless it is an envelope with one Body, which has only elements.
    """
    version = _BY_TAG.get(root.tag)
    if version is None:
        code = "VersionMismatch" if local_name(root.tag) == "Envelope" else "Sender"
        raise Fault(code, f"the root is {root.tag[:200]}, not an Envelope of SOAP 1.1 or 1.2")
    tags = [child.tag for child in root[:3]]
    if tags not in ([version.tag("Body")], [version.tag("Header"), version.tag("Body")]):
        raise Fault("Sender", "an Envelope must have an optional Header, then one Body, and nothing else")
    body = root[-1]
    blocks = root[0][: MAX_HEADER_BLOCKS + 1] if len(tags) == 2 else []
    if len(blocks) > MAX_HEADER_BLOCKS:
        raise Fault("Sender", f"the Header has over {MAX_HEADER_BLOCKS} blocks")
    if any((text or "").strip() for text in (body.text, *(item.tail for item in body))):
        raise Fault("Sender", "the Body has text beside its element")
    content = next((item for item in body if item.get(_ROOT_OF_ENCODING) != "0"), None)
    ours = [block for block in blocks if block.get(version.tag(version.role), "").strip() in version.own_roles]
    return SoapEnvelope(version, root, ours, body, content)


def write_envelope(version: SoapVersion, blocks: Sequence[bytes], content: bytes) -> bytes:
    """Builds a SOAP envelope from serialised header blocks and the content of its Body.

    Header blocks may use the prefix `soap`. The parts are joined as bytes: moved elements would lose prefixes.
    """
    header = b"<soap:Header>%b</soap:Header>" % b"".join(blocks) if blocks else b""
    begin = f'<?xml version="1.0" encoding="utf-8"?><soap:Envelope xmlns:soap="{version.namespace}">'.encode()
    return b"%b%b<soap:Body>%b</soap:Body></soap:Envelope>" % (begin, header, content)


def addressing_blocks(**values: str) -> list[bytes]:
    """Builds a header block of WS-Addressing for each keyword, such as `Action` or `MessageID`."""
    return [f'<wsa:{name} xmlns:wsa="{WSA}">{xml_text(text)}</wsa:{name}>'.encode() for name, text in values.items()]


def read_fault(envelope: SoapEnvelope) -> Fault | None:
    """The fault in the Body, or None. Services differ in the namespaces of its children, so these are ignored."""
    fault = envelope.content
    if fault is None or fault.tag != envelope.version.tag("Fault"):
        return None
    values = fault.findall("{*}Code//{*}Value") or fault.findall("{*}faultcode")
    tags = [resolve_name(value, value.text or "") for value in values]
    written_code = local_name(tags[0]) if tags else ""
    name, *refinements = written_code.split(".")
    code = _CODES_OF_1_2.get(name.capitalize(), name)
    reason = fault.findtext("{*}Reason/{*}Text") or fault.findtext("{*}faultstring") or ""
    details = [detach(item) for item in fault.findall("{*}Detail/*") or fault.findall("{*}detail/*")]
    if text := (fault.findtext("{*}Detail") or fault.findtext("{*}detail") or "").strip():
        reason = f"{reason} ({text})"
    if code in _CODES:
        return Fault(code, reason.strip(), [*refinements, *tags[1:]], details, written_code)
    return Fault("", reason.strip(), tags, details, written_code)


def write_fault(version: SoapVersion, fault: Fault) -> bytes:
    """Serialises a fault as the element Fault of this SOAP version.

    SOAP 1.1 has one code only: a code of WS-Security or of the application takes its place, and other subcodes are
    added with dots.
    """
    detail = b"".join(item.xml for item in fault.details).decode()
    reason = xml_text(fault.reason)
    code = fault.code or "Receiver"
    if version is SOAP_1_1:
        dotted = ".".join([_CODES_OF_1_1.get(code, code), *map(local_name, fault.subcodes)])
        is_own = fault.subcodes and (not fault.code or fault.subcodes[0].startswith(f"{{{WSSE}}}"))
        named = _name_element("faultcode", fault.subcodes[0] if is_own else f"soap:{dotted}")
        content = f"{named}<faultstring>{reason}</faultstring>" + (detail and f"<detail>{detail}</detail>")
    else:
        subcodes = "".join(f"<soap:Subcode>{_name_element('soap:Value', tag)}" for tag in fault.subcodes)
        subcodes += "</soap:Subcode>" * len(fault.subcodes)
        content = (
            f"<soap:Code><soap:Value>soap:{code}</soap:Value>{subcodes}</soap:Code>"
            f'<soap:Reason><soap:Text xml:lang="en">{reason}</soap:Text></soap:Reason>'
        ) + (detail and f"<soap:Detail>{detail}</soap:Detail>")
    return f"<soap:Fault>{content}</soap:Fault>".encode()


def _name_element(name: str, tag: str) -> str:
    """Writes an element `name` whose text is the qualified name `tag`, with the declaration of its prefix."""
    namespace, _, local = tag.rpartition("}")
    if not namespace:
        return f"<{name}>{xml_text(local)}</{name}>"
    prefix = "wsse" if namespace[1:] == WSSE else "code"
    return f"<{name} xmlns:{prefix}={quoteattr(namespace[1:])}>{prefix}:{xml_text(local)}</{name}>"
