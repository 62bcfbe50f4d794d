"""X.509 signatures of WS-Security, made and checked by xmlsec. Only certificates of the configuration count: a key in
a message is never used."""

import re
from base64 import b64decode, b64encode
from collections import defaultdict
from collections.abc import Sequence
from copy import deepcopy
from functools import lru_cache
from pathlib import Path
from typing import Any, Final
from uuid import uuid4

import xmlsec
from esb_plugins.adapters.soap.documents import XML
from esb_plugins.adapters.soap.envelope import OASIS, WSSE, WSU, SoapEnvelope
from esb_plugins.adapters.soap.options import Sign
from esb_plugins.adapters.soap.security import BASE64, SECURITY, TIMESTAMP, USERNAME_TOKEN, security_fault
from esb_plugins.formats.xml.parser import Element
from lxml import etree

from esb import Unavailable, read_pem, sized_cache

DS: Final = "{http://www.w3.org/2000/09/xmldsig#}"
MAX_REFERENCES: Final = 32
_WSU_ID: Final = f"{{{WSU}}}Id"
_X509: Final = f"{OASIS}-x509-token-profile-1.0#X509v3"
_RSA_KEY_OID: Final = bytes.fromhex("06092a864886f70d010101")
_REFERENCE: Final = re.compile(r"#[A-Za-z_0-9][\w.-]*", re.ASCII)
_TRANSFORMS: Final[Any] = xmlsec.constants
_HASHES: Final = ("sha256", "sha384", "sha512")
_PARTS: Final = [f"{DS}SignedInfo", f"{DS}SignatureValue", f"{DS}KeyInfo"]


def _transform(hash: str, key: str = "") -> Any:
    return getattr(_TRANSFORMS, f"Transform{key}{hash.capitalize()}")


def _read(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except OSError as error:
        raise Unavailable(f"{file.name} cannot be read: {error.strerror}", code="D413") from error


def read_certificate(file: Path) -> str:
    """The holder's own certificate in a PEM file, in Base64. Raises Unavailable."""
    chain = read_pem(_read(file)).certificates
    try:
        text = b64encode(chain[0].der).decode() if chain else ""
        _public_key(text)
    except (xmlsec.Error, ValueError) as error:
        raise Unavailable(f"{file.name} is not a certificate in PEM", code="D413") from error
    return text


@sized_cache(64)
def _public_key(certificate: str) -> Any:
    return xmlsec.Key.from_memory(b64decode(certificate), _TRANSFORMS.KeyDataFormatCertDer)


@lru_cache(16)
def _private_key(pem: bytes, password: str) -> Any:
    # Without a password OpenSSL would ask for one on the terminal.
    return xmlsec.Key.from_memory(read_pem(pem).key.encode(), _TRANSFORMS.KeyDataFormatPem, password or "-")


def sign(envelope: SoapEnvelope, options: Sign, folder: Path, password: str) -> None:
    """Signs the Body, the header blocks and the Timestamp and login in Security, and adds the certificate. The files
    are read as they are now. Raises Unavailable."""
    certificate = read_certificate(folder / options.cert)
    security = next(block for block in envelope.blocks if block.tag == SECURITY)
    tokens = security.iterchildren(TIMESTAMP, USERNAME_TOKEN)  # an id would break the signature of a SAML assertion
    signed = [envelope.body, *tokens, *(block for block in envelope.blocks if block is not security)]
    token_id = f"id-{uuid4().hex}"
    attributes = {"ValueType": _X509, "EncodingType": BASE64, _WSU_ID: token_id}
    etree.SubElement(security, f"{{{WSSE}}}BinarySecurityToken", attributes).text = certificate
    method = _transform(options.hash, "Rsa" if _RSA_KEY_OID in b64decode(certificate) else "Ecdsa")
    signature = xmlsec.template.create(envelope.root, _TRANSFORMS.TransformExclC14N, method, ns="ds")
    security.append(signature)
    context = xmlsec.SignatureContext()
    for element in signed:
        name = f"id-{uuid4().hex}"
        element.set(_WSU_ID, name)
        context.register_id(element, "Id", WSU)
        reference = xmlsec.template.add_reference(signature, _transform(options.hash), uri=f"#{name}")
        xmlsec.template.add_transform(reference, _TRANSFORMS.TransformExclC14N)
    try:
        context.key = _private_key(_read(folder / options.key), password)
        context.sign(signature)
    except xmlsec.Error as error:
        reason = f"{options.key} is not the RSA or EC key of {options.cert} in PEM, or its password is wrong"
        raise Unavailable(reason, code="D413") from error
    pointer = etree.SubElement(etree.SubElement(signature, f"{DS}KeyInfo"), f"{{{WSSE}}}SecurityTokenReference")
    etree.SubElement(pointer, f"{{{WSSE}}}Reference", {"URI": f"#{token_id}", "ValueType": _X509})


def verify(
    envelope: SoapEnvelope, security: Element, trusted: Sequence[Path], *, allow_sha1: bool
) -> tuple[Path, list[Element]]:
    """Verifies an envelope's signature, and returns the trusted certificate that made it and all elements that it
    covers.

    Raises Fault, also if the Body is not covered, and Unavailable when a certificate cannot be read.
    """
    signatures = security.findall(f"{DS}Signature")
    if len(signatures) != 1:
        raise security_fault("InvalidSecurity", f"one signature is needed, and there are {len(signatures)}")
    _check_form(signatures[0], (*_HASHES, "sha1") if allow_sha1 else _HASHES)
    signed = _signed_elements(envelope, security, signatures[0])
    copy = deepcopy(envelope.root)  # xmlsec changes the tree, which belongs to the thread that has parsed it
    for file in trusted:
        context = xmlsec.SignatureContext()
        context.key = _public_key(read_certificate(file))
        try:
            for element, attribute in signed.items():
                context.register_id(_in_copy(element, copy), "Id", WSU if attribute == _WSU_ID else None)
            context.verify(_in_copy(signatures[0], copy))
        except xmlsec.Error:
            continue
        return file, list(signed)
    raise security_fault("FailedCheck", "the message was changed, or is not signed with a trusted certificate")


def _in_copy(element: Element, copy: Element) -> Element:
    """The same element in a copy of its document."""
    parent = element.getparent()
    return copy if parent is None else _in_copy(parent, copy)[parent.index(element)]


def _check_form(signature: Element, hashes: Sequence[str]) -> None:
    """Raises Fault unless an XML signature has only digests of whole elements, by the allowed algorithms.

    A transform could leave out content or run a program, and a Manifest could make xmlsec open an address.
    """
    if [child.tag for child in signature] not in (_PARTS, _PARTS[:2]):
        raise security_fault(
            "InvalidSecurity", "a signature must have SignedInfo, SignatureValue, KeyInfo and nothing else"
        )
    canonical = {_TRANSFORMS.TransformExclC14N.href}
    allowed = {
        f"{DS}CanonicalizationMethod": canonical,
        f"{DS}Transform": canonical,
        f"{DS}SignatureMethod": {_transform(hash, key).href for hash in hashes for key in ("Rsa", "Ecdsa")},
        f"{DS}DigestMethod": {_transform(hash).href for hash in hashes},
    }
    for element in signature[0].iter(*allowed):
        if (algorithm := element.get("Algorithm", "")) not in allowed[element.tag]:
            hint = ". SHA-1 needs the option allow_sha1" if algorithm.endswith("sha1") else ""
            raise security_fault("UnsupportedAlgorithm", f"the algorithm {algorithm[:100]} is not accepted{hint}")
    if len(signature[0].findall(f".//{DS}Transform")) > MAX_REFERENCES or len(signature[0]) > MAX_REFERENCES + 2:
        raise security_fault("InvalidSecurity", f"the signature has over {MAX_REFERENCES} references or transforms")


def _signed_elements(envelope: SoapEnvelope, security: Element, signature: Element) -> dict[Element, str]:
    """The elements that the references name, each with the attribute that has its id. Raises Fault unless each is at
    the place where it is read, and the Body and the Timestamp are among them."""
    ids = defaultdict(list)
    for value in envelope.root.xpath("//@wsu:Id | //@Id | //@xml:id", namespaces={"wsu": WSU}):
        ids[f"#{value.strip()}"].append(value)
    places = {envelope.body, *security, *(block for block in envelope.blocks if block.tag != TIMESTAMP)}
    signed = {}
    for reference in signature[0].iter(f"{DS}Reference"):
        uri = reference.get("URI", "")
        found = ids[uri] if _REFERENCE.fullmatch(uri) else []
        is_known = len(found) == 1 and found[0] == uri[1:] and found[0].attrname != f"{{{XML}}}id"
        if not is_known or found[0].getparent() not in places or found[0].getparent() in signed:
            raise security_fault("FailedCheck", "each reference must name the Body or a header block by a unique id")
        signed[found[0].getparent()] = found[0].attrname
    if not all(element in signed for element in (envelope.body, *security.iterfind(TIMESTAMP))):
        raise security_fault("FailedCheck", "the signature must cover the Body, and the Timestamp if there is one")
    return signed
