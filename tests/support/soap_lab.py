"""A small WSDL that a test varies, and the target `soap` for it against a scripted peer."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from esb_plugins.adapters.soap import TARGET
from lxml import etree
from support.http_peer import Peer, answer, ask, peer
from support.open_codecs import json_codec, xml_codec
from support.plugin_context import FakeServices, make_context, options_of
from support.ports import free_port
from support.waiting import until

from esb import Delivery, Receipt
from esb.clock import VirtualClock
from esb.expressions.environment import Environment
from esb.testing.harness import open_harness

NAMESPACES = {"1.1": "http://schemas.xmlsoap.org/soap/envelope/", "1.2": "http://www.w3.org/2003/05/soap-envelope"}
ENCODING = "http://schemas.xmlsoap.org/soap/encoding/"
XSI = "http://www.w3.org/2001/XMLSchema-instance"
UPLOAD = '<Upload xmlns="urn:lab"><Name>a</Name></Upload>'
DONE = '<UploadResponse xmlns="urn:lab"><Success>true</Success></UploadResponse>'
PASSWORD = "pw<&-of-the-lab"
WSDL = f"""<definitions xmlns="http://schemas.xmlsoap.org/wsdl/" xmlns:w="http://schemas.xmlsoap.org/wsdl/"
    xmlns:soap="http://schemas.xmlsoap.org/wsdl/soap/" xmlns:s="http://www.w3.org/2001/XMLSchema" xmlns:c="{ENCODING}"
    xmlns:t="urn:lab" targetNamespace="urn:lab">
  <types><s:schema targetNamespace="urn:lab" elementFormDefault="qualified">
    <s:element name="Upload"><s:complexType><s:sequence>
      <s:element name="Name" type="s:string"/><!-- members -->
    </s:sequence></s:complexType></s:element>
    <s:element name="UploadResponse"><s:complexType><s:sequence>
      <s:element name="Success" type="s:boolean"/><s:element name="Message" type="s:string" minOccurs="0"/>
    </s:sequence></s:complexType></s:element>
    <s:element name="Ping" type="s:string"/><s:element name="Options" type="s:string"/><!-- types -->
  </s:schema></types>
  <message name="In"><part name="parameters" element="t:Upload"/></message>
  <message name="Out"><part name="parameters" element="t:UploadResponse"/></message>
  <message name="Ping"><part name="parameters" element="t:Ping"/></message>
  <message name="Head"><part name="Options" element="t:Options"/></message>
  <portType name="Lab">
    <operation name="Upload"><input message="t:In"/><output message="t:Out"/></operation>
    <operation name="Ping"><input message="t:Ping"/></operation>
  </portType>
  <binding name="LabSoap" type="t:Lab"><!-- policy -->
    <soap:binding transport="http://schemas.xmlsoap.org/soap/http" style="document"/>
    <operation name="Upload"><soap:operation soapAction="urn:lab/Upload"/>
      <input><soap:body use="literal"/><soap:header message="t:Head" part="Options" use="literal"/></input>
      <output><soap:body use="literal"/><soap:header message="t:Head" part="Options" use="literal"/></output>
    </operation>
    <operation name="Ping"><soap:operation soapAction="urn:lab/Ping"/><input><soap:body use="literal"/></input></operation>
  </binding>
  <service name="Lab"><port name="LabSoap" binding="t:LabSoap"><soap:address location="http://127.0.0.1:9/lab"/></port></service>
</definitions>"""
WSDL_1_2 = WSDL.replace("wsdl/soap/", "wsdl/soap12/")


def with_parts(request: str, response: str, wsdl: str = WSDL) -> str:
    """The WSDL with other parts in the messages of the operation Upload."""
    wsdl = wsdl.replace('<part name="parameters" element="t:Upload"/>', request)
    return wsdl.replace('<part name="parameters" element="t:UploadResponse"/>', response)


def envelope(content: str = DONE, header: str = "", version: str = "1.1") -> bytes:
    header = header and f"<e:Header>{header}</e:Header>"
    prefixes = f'xmlns:e="{NAMESPACES[version]}" xmlns:i="{XSI}" xmlns:c="{ENCODING}"' if "i:" in content else ""
    prefixes = prefixes or f'xmlns:e="{NAMESPACES[version]}"'
    return f"<e:Envelope {prefixes}>{header}<e:Body>{content}</e:Body></e:Envelope>".encode()


def http_response(body: bytes, status: int = 200, media: str = "text/xml; charset=utf-8") -> bytes:
    return answer(status, body, content_type=media)


class Services(FakeServices):
    """Has the real expressions."""

    def expression(self, text: str, /) -> Any:
        return Environment().compile(text)


class Lab:
    """An open target, and its peer."""

    def __init__(self, target: Any, there: Peer) -> None:
        self.target, self.peer = target, there

    async def call(self, response: bytes = b"", body: str | bytes = UPLOAD, **fields: Any) -> Receipt:
        self.peer.script = [response or http_response(envelope())]
        content = body.encode() if isinstance(body, str) else body
        return await self.target.deliver(
            Delivery(id="1.lab", message_id="1", route="r", target="lab", content=content, **fields)
        )

    @property
    def sent(self) -> Any:
        """The envelope of the last request."""
        return etree.fromstring(self.peer.seen[-1].body)


@asynccontextmanager
async def lab(folder: Path, wsdl: str = WSDL, **given: Any) -> AsyncIterator[Lab]:
    (folder / "lab.wsdl").write_text(wsdl)
    services = Services(folder=folder, secrets={"lab": PASSWORD}, codecs={"json": json_codec(), "xml": xml_codec()})
    async with peer() as there:
        options = options_of(TARGET, **{"soap": "lab.wsdl", "operation": "Upload", "url": there.url(), **given})
        async with TARGET.open(options, make_context(services, "target.lab")) as target:
            yield Lab(target, there)


def bus_config(port: int, url: str, source: str = 'reply = "from:lab"', target: str = "") -> str:
    """A bus between a client and the service, with one WSDL for both."""
    return f"""esb = 2
bus.http = "127.0.0.1:{port}"
defaults.owner = "a"
secrets.lab = "file:password"
[route.lab]
from = {{ soap = "contracts/lab.wsdl", {source} }}
to = ["lab"]
[route.plain]
from = {{ http = "POST /plain", reply = "from:lab" }}
to = ["lab"]
[target.lab]
soap = "contracts/lab.wsdl"
operation = "Upload"
url = "{url}"
{target}"""


class Between:
    """A running bus of `bus_config`, and the service behind it."""

    def __init__(self, harness: Any, port: int, there: Peer) -> None:
        self.harness, self.port, self.peer = harness, port, there

    async def post(self, body: bytes, response: bytes = b"", path: str = "/lab", media: str = "text/xml") -> Any:
        """Returns the status, the headers and the body of the bus's response."""
        self.peer.script = [response or http_response(envelope())]
        return await ask(self.port, f"POST {path}", body, content_type=media)


@asynccontextmanager
async def between(wsdl: str = WSDL, target_wsdl: str = "", **options: str) -> AsyncIterator[Between]:
    port, files = free_port(), {"contracts/lab.wsdl": wsdl, "contracts/other.wsdl": target_wsdl or wsdl}
    async with peer() as there:
        text = bus_config(port, there.url(), **options).replace('\nsoap = "contracts/lab', '\nsoap = "contracts/other')
        clock = VirtualClock(time.time())
        async with open_harness(
            text, files=files | {"password": PASSWORD}, real=("lab",), sources=True, clock=clock
        ) as harness:
            healths = harness.bus.services.healths
            await until(
                lambda: all(getattr(healths.get(f"route.{name}"), "state", "") == "up" for name in ("lab", "plain"))
            )
            yield Between(harness, port, there)
