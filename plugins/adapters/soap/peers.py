"""A service and a client on the loopback, which play the other side for `esb plugin check`."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

from aiohttp import web
from esb_plugins.adapters.http.peers import http_message, posting_peer
from esb_plugins.adapters.soap.envelope import SOAP_1_1, Fault, addressing_blocks, detach, write_envelope, write_fault
from esb_plugins.adapters.soap.security import write_security, write_token
from esb_plugins.adapters.soap.wire import unpack

from esb import Script, SourcePeer, Verdict

BODY: Final = b'<PlaceOrder xmlns="urn:orders">A-1</PlaceOrder>'
OTHER_BODY: Final = b'<PlaceOrder xmlns="urn:orders">A-2</PlaceOrder>'
SECRET: Final = "sample-secret-7Qx2"
WSDL: Final = """\
<definitions xmlns="http://schemas.xmlsoap.org/wsdl/" xmlns:soap="http://schemas.xmlsoap.org/wsdl/soap/"
    xmlns:xs="http://www.w3.org/2001/XMLSchema" xmlns:o="urn:orders" targetNamespace="urn:orders">
  <types><xs:schema targetNamespace="urn:orders">
    <xs:element name="PlaceOrder" type="xs:string"/>
    <xs:element name="Placed"><xs:complexType/></xs:element>
  </xs:schema></types>
  <message name="Order"><part name="body" element="o:PlaceOrder"/></message>
  <message name="Placed"><part name="body" element="o:Placed"/></message>
  <portType name="Orders">
    <operation name="PlaceOrder"><input message="o:Order"/><output message="o:Placed"/></operation>
  </portType>
  <binding name="Orders" type="o:Orders">
    <soap:binding style="document" transport="http://schemas.xmlsoap.org/soap/http"/>
    <operation name="PlaceOrder">
      <input><soap:body use="literal"/></input><output><soap:body use="literal"/></output>
    </operation>
  </binding>
  <service name="Orders">
    <port name="Orders" binding="o:Orders"><soap:address location="http://127.0.0.1:9/orders"/></port>
  </service>
</definitions>
"""

LOOPBACK: Final = "127.0.0.1"
_VERDICTS: Final[Mapping[int, Verdict]] = frozendict({200: "yes", 429: "later", 503: "later"})


async def _play(script: Script, request: web.BaseRequest) -> web.Response:
    """Answers one SOAP request as the next move of the script says."""
    envelope = unpack(await request.read(), request.content_type, 0)
    move = script.receive(detach(envelope.content).xml)
    if move == "close" and request.transport is not None:
        request.transport.abort()
    elif move in ("silence", "late"):
        await (script.overdue if move == "late" else asyncio.Event()).wait()
    status = 200
    content = b'<Placed xmlns="urn:orders"/>'
    if move in ("no", "later"):
        status = 500
        content = write_fault(SOAP_1_1, Fault("Sender" if move == "no" else "Receiver", move))
    blocks = addressing_blocks(RelatesTo="urn:other" if move == "other" else envelope.addressing("MessageID"))
    return web.Response(status=status, body=write_envelope(SOAP_1_1, blocks, content), content_type="text/xml")


@asynccontextmanager
async def target_peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    """Runs a mock SOAP service that follows the script, and yields the options of a target that calls it."""
    runner = web.ServerRunner(web.Server(partial(_play, script), access_log=None), shutdown_timeout=0.01)
    await runner.setup()
    try:
        await web.TCPSite(runner, LOOPBACK, 0).start()
        url = f"http://{LOOPBACK}:{runner.addresses[0][1]}/orders"
        yield {"url": url, "login": {"user": "esb", "password": "secret:erp"}}
    finally:
        await runner.cleanup()


@asynccontextmanager
async def source_peer(folder: Path) -> AsyncIterator[SourcePeer]:
    """Yields a test client that posts each message to the source in an envelope with a UsernameToken."""
    login = write_security(write_token("shop", SECRET, 0, digest=False))

    def write_request(message: bytes) -> bytes:
        envelope = write_envelope(SOAP_1_1, [login], message)
        return http_message(b"POST /orders HTTP/1.1", envelope, {"Content-Type": "text/xml"})

    yield posting_peer({"users": {"shop": "secret:shop"}}, write_request, lambda status, _: _VERDICTS.get(status, "no"))
