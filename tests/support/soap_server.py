"""A SOAP service for tests. It shares no code with the adapter: zeep reads and checks what it gets."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import xmlsec
from aiohttp import web
from lxml import etree
from msgspec import Struct
from requests_toolbelt.multipart.decoder import MultipartDecoder
from support.certificates import Pair
from support.paths import SUPPORT
from support.ports import free_port
from zeep.wsdl.attachments import MessagePack
from zeep.wsdl.messages.xop import process_xop
from zeep.wsse.signature import BinarySignature

FOLDER = SUPPORT / "soap"
WSDL = FOLDER / "contracts" / "orders.wsdl"
FILES = {str(path.relative_to(FOLDER)): path.read_bytes() for path in sorted(FOLDER.rglob("*")) if path.is_file()}
NAMESPACES = {"1.1": "http://schemas.xmlsoap.org/soap/envelope/", "1.2": "http://www.w3.org/2003/05/soap-envelope"}
ORDER = '<PlaceOrder xmlns="urn:orders"><Sku>Größe</Sku><Count>2</Count></PlaceOrder>'
PLACED = '<Placed xmlns="urn:orders"><Number>7</Number></Placed>'


def envelope(content: str, version: str = "1.1", header: str = "") -> bytes:
    header = header and f"<e:Header>{header}</e:Header>"
    return f'<e:Envelope xmlns:e="{NAMESPACES[version]}">{header}<e:Body>{content}</e:Body></e:Envelope>'.encode()


def fault(code: str, detail: str = "") -> bytes:
    return envelope(
        f"<e:Fault><faultcode>{code}</faultcode><faultstring>no</faultstring><detail>{detail}</detail></e:Fault>"
    )


def multipart(root: bytes, **parts: bytes) -> tuple[bytes, str]:
    """An MTOM body with its Content-Type."""
    named = {"root": root, **parts}
    pieces = [
        b"--cut\r\nContent-ID: <%b>\r\nContent-Type: text/xml\r\n\r\n%b\r\n" % (k.encode(), v) for k, v in named.items()
    ]
    return b"".join(
        pieces
    ) + b"--cut--\r\n", 'multipart/related; boundary=cut; type="application/xop+xml"; start="<root>"'


def include(name: str) -> str:
    return f'<Scan><x:Include xmlns:x="http://www.w3.org/2004/08/xop/include" href="cid:{name}"/></Scan>'


def signer(own: Pair, other: Pair | None = None) -> BinarySignature:
    """zeep's signature with SHA-256. It checks responses by the certificate of `other`."""
    methods = {"signature_method": xmlsec.Transform.RSA_SHA256, "digest_method": xmlsec.Transform.SHA256}
    signature = BinarySignature(own.key, own.cert, **methods)
    if other is not None:
        signature.verify = BinarySignature(other.key, other.cert).verify
    return signature


def signed(document: bytes, signature: Any) -> bytes:
    return etree.tostring(signature.apply(etree.fromstring(document), {})[0])


class Request(Struct):
    """`root` is the envelope with its attachments inside."""

    headers: Any
    body: bytes
    root: Any


class SoapServer:
    """Answers with `answers` in turn: (status, body, Content-Type) or a function of the request. Then with PLACED."""

    def __init__(self) -> None:
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}/orders"
        self.requests: list[Request] = []
        self.headers: dict[str, str] = {}
        self.answers: list[tuple[int, bytes, str] | Callable[[Request], tuple[int, bytes, str]]] = []

    async def handle(self, request: web.BaseRequest) -> web.Response:
        body = await request.content.read()
        if request.content_type == "multipart/related":
            parts = MultipartDecoder(body, request.headers["Content-Type"]).parts
            root = etree.fromstring(parts[0].content)
            process_xop(root, MessagePack(parts=parts[1:]))
        else:
            root = etree.fromstring(body)
        self.requests.append(Request(request.headers, body, root))
        version = "1.1" if NAMESPACES["1.1"] in root.tag else "1.2"
        answer = self.answers.pop(0) if self.answers else (200, envelope(PLACED, version), "text/xml")
        status, body, media = answer(self.requests[-1]) if callable(answer) else answer
        return web.Response(status=status, body=body, headers={"Content-Type": media, **self.headers})


@asynccontextmanager
async def soap_server(tls: Any = None) -> AsyncIterator[SoapServer]:
    server = SoapServer()
    runner = web.ServerRunner(web.Server(server.handle, access_log=None))
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", server.port, ssl_context=tls).start()
        yield server
    finally:
        await runner.cleanup()
