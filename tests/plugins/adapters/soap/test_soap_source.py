"""The source `soap` in a running bus, with zeep as its client."""

import asyncio
import time
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from copy import deepcopy
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import requests
import zeep
from lxml import etree
from support.certificates import rsa_pair
from support.ports import free_port
from support.soap_server import (
    FILES,
    ORDER,
    PLACED,
    envelope,
    fault,
    include,
    multipart,
    signed,
    signer,
    soap_server,
)
from support.waiting import until
from zeep.exceptions import Fault
from zeep.wsa import WsAddressingPlugin
from zeep.wsse.signature import Signature
from zeep.wsse.username import UsernameToken

from esb import ConfigError, Reply
from esb.clock import VirtualClock
from esb.testing.harness import open_harness

SCAN = b"\0" + bytes(range(256)) * 400 + b"\0"
WSU = "http://docs.oasis-open.org/wss/2004/01/oasis-200401-wss-wssecurity-utility-1.0.xsd"
FIXED = 'operation = "PlaceOrder", responses = ["placed.xml"]'
FROM_OUT = 'reply = "from:out"'


def xml(body: str, status: int = 200) -> Reply:
    return Reply(status=status, body=body.encode(), media_type="application/xml")


class Served:
    """A bus with a service at `url`."""

    def __init__(self, harness: Any, port: int, session: requests.Session) -> None:
        self.harness, self.session = harness, session
        self.url = f"http://127.0.0.1:{port}/orders"
        self.out = harness.targets["out"]

    async def call(
        self, operation: str, *arguments: Any, port: str = "Soap11", client: Any = None, **fields: Any
    ) -> Any:
        def run() -> Any:
            made = zeep.Client(f"{self.url}?wsdl", transport=zeep.Transport(session=self.session), **(client or {}))
            return made.bind("Orders", port)[operation](*arguments, **fields)

        return await asyncio.to_thread(run)

    async def post(self, body: bytes, media: str = "text/xml", **headers: str) -> requests.Response:
        return await asyncio.to_thread(self.session.post, self.url, body, headers={"Content-Type": media, **headers})

    async def routed(self) -> list[bytes]:
        await self.harness.settled()
        return self.out.bodies


@asynccontextmanager
async def serving(options: str, more: str = "", real: tuple[str, ...] = (), to: str = "out") -> AsyncIterator[Served]:
    port = free_port()
    text = f"""esb = 2
bus.http = "127.0.0.1:{port}"
defaults.owner = "a"
secrets.shop = "file:password"
target.out = {{ http = "POST http://127.0.0.1:9/", headers = {{ About = '{{source.operation}} {{source.key}} {{source.header.?Tenant.orValue("-")}}' }} }}
[route.orders]
from = {{ soap = "contracts/orders.wsdl", {options} }}
to = ["{to}"]
{more}"""
    files = {**FILES, "placed.xml": PLACED, "password": "s3cret-of-shop", "keys": ""}
    async with open_harness(text, files=files, real=real, sources=True, clock=VirtualClock(time.time())) as harness:
        with requests.Session() as session:
            session.trust_env = False
            served = Served(harness, port, session)
            await listening(served)
            yield served


async def listening(served: Served) -> None:
    async def serves() -> bool:
        with suppress(requests.ConnectionError):
            return (await asyncio.to_thread(served.session.get, served.url)).status_code != 503
        return False

    await until(serves)
    bus = served.harness.bus
    await until(
        lambda: all(getattr(bus.services.healths.get(item.name), "state", "") == "up" for item in bus.inbound.sources)
    )


@pytest.mark.slow
async def test_zeep_loads_the_wsdl_with_its_schemas_and_calls_both_versions_and_styles():
    async with serving(FROM_OUT) as served:
        price = '<o:PriceResponse xmlns:o="urn:orders"><amount>1.5</amount></o:PriceResponse>'
        served.out.answer(xml(PLACED), xml(PLACED), xml(price))
        for port in ("Soap11", "Soap12"):
            assert (
                await served.call("PlaceOrder", "Größe", 2, port=port, _soapheaders={"tenant": "north"})
            ).Number == 7
        assert await served.call("Price", "A", 3) == 1.5
        assert await served.call("Notify", "late") is None
        assert etree.fromstring((await served.routed())[0]).findtext("{urn:orders}Sku") == "Größe"
        assert [item.values["headers.About"].split() for item in served.out.taken[1:3]] == [
            ["PlaceOrder", "north"],
            ["Price", "-"],
        ]


@pytest.mark.slow
async def test_a_wrong_request_gets_a_fault_and_is_not_stored():
    scanned = envelope(ORDER.replace("</Count>", f"</Count>{include('a')}"))
    wrong = [
        (b"{}", "text/xml", "Client", "not XML"),
        (ORDER.encode(), "text/xml", "Client", "not an Envelope"),
        (b'<Envelope xmlns="urn:other"/>', "text/xml", "VersionMismatch", "urn:other"),
        (b'<!DOCTYPE a [<!ENTITY b "c">]>' + envelope(ORDER), "text/xml", "Client", "DOCTYPE"),
        (envelope(ORDER + ORDER), "text/xml", "Client", "more than one element"),
        (envelope(f'<a xmlns="urn:{"n" * 2000}"/>'), "text/xml", "Client", "over 1024 characters"),
        (envelope("<Other/>"), "text/xml", "Client", "no operation"),
        (envelope(ORDER.replace("2", "two")), "text/xml", "Client", "'two' is not a valid value"),
        (envelope(ORDER, header='<Route e:mustUnderstand="1"/>'), "text/xml", "MustUnderstand", "Route"),
        (envelope(ORDER), 'text/xml; action="urn:orders:notify"', "Client", "does not fit the body"),
        (*multipart(scanned), "Client", 'no attachment "cid:a"'),
        (*multipart(scanned, a=b"1", b=b"2"), "Client", "it would be lost"),
        (multipart(scanned, a=b"1")[0][:-9], multipart(b"")[1], "Client", "breaks off"),
    ]
    async with serving(FIXED) as served:
        for body, media, code, reason in wrong:
            response = await served.post(body, media)
            found = etree.fromstring(response.content)
            assert (response.status_code, found.findtext(".//faultcode")) == (500, f"soap:{code}"), reason
            assert reason in found.findtext(".//faultstring")
        with pytest.raises(Fault, match="maxLength") as caught:
            await served.call("PlaceOrder", "much too long", 1, port="Soap12")
        assert caught.value.code == "soap:Sender"
        assert await served.routed() == []


async def test_the_body_keeps_its_letters_and_the_prefixes_of_its_values():
    buyer = '<Buyer xsi:type="c:Company"><c:Name>A &amp; B</c:Name></Buyer>'
    prefixes = '<e:Envelope xmlns:c="urn:common" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"'
    text = envelope(ORDER.replace("</Count>", f"</Count>{buyer}")).decode().replace("<e:Envelope", prefixes)
    async with serving(FIXED) as served:
        for encoding, charset in [("utf-8-sig", "utf-8"), ("utf-16", "utf-16"), ("latin-1", "ISO-8859-1")]:
            assert (await served.post(text.encode(encoding), f"text/xml; charset={charset}")).status_code == 200
        (body,) = set(await served.routed())
    assert "Größe" in body.decode() and etree.fromstring(body).nsmap["c"] == "urn:common"


async def test_a_repeated_message_id_is_routed_once():
    header = '<MessageID xmlns="http://www.w3.org/2005/08/addressing">urn:uuid:1</MessageID>'
    async with serving(FIXED) as served:
        for _ in range(2):
            response = await served.post(envelope(ORDER, header=header))
            assert etree.fromstring(response.content).findtext(".//{*}RelatesTo") == "urn:uuid:1"
        assert (await served.call("PlaceOrder", "A", 1, client={"plugins": [WsAddressingPlugin()]})).Number == 7
        assert len(await served.routed()) == 2


@pytest.mark.slow
async def test_attachments_are_read_and_sent():
    scan = f"<Scan>{b64encode(SCAN).decode()}</Scan>"
    async with serving(f'{FROM_OUT}, mtom = ["Scan"]') as served:
        served.out.answer(*[xml(PLACED.replace("</Number>", f"</Number>{scan}"))] * 2)
        response = await served.post(
            *multipart(envelope(ORDER.replace("</Count>", f"</Count>{include('a%40b')}")), **{"a@b": SCAN})
        )
        assert SCAN in response.content and scan.encode() in (await served.routed())[0]
        assert (await served.call("PlaceOrder", "A", 1, port="Soap12")).Scan == SCAN


@pytest.mark.slow
async def test_the_fault_of_a_target_goes_back_to_the_sender_in_its_version():
    async with soap_server() as server:
        erp = f'[target.erp]\nsoap = "contracts/orders.wsdl"\noperation = "PlaceOrder"\nurl = "{server.url}"'
        async with serving('reply = "from:erp"', erp, real=("erp",), to="erp") as served:
            assert (await served.call("PlaceOrder", "A", 1, port="Soap12")).Number == 7
            for port, code in [("Soap11", "soap:Server"), ("Soap12", "soap:Receiver")]:
                server.answers = [
                    (500, fault("e:Server", f'<OutOfStock xmlns="urn:orders">{"A" * 5000}</OutOfStock>'), "text/xml")
                ]
                with pytest.raises(Fault) as caught:
                    await served.call("PlaceOrder", "A", 1, port=port)
                assert (caught.value.code, caught.value.message, caught.value.detail[0].text) == (
                    code,
                    "no",
                    "A" * 5000,
                )


@pytest.mark.slow
async def test_a_stored_request_without_a_fitting_reply_gets_a_fault_that_says_so():
    async with serving(FROM_OUT) as served:
        served.out.answer("422", xml("<Other/>"), "ok", xml('<OutOfStock xmlns="urn:orders">A</OutOfStock>'))
        for detail in ("{urn:esb}NotDelivered", "{urn:esb}NoResponse", "{urn:esb}NoResponse", "{urn:orders}OutOfStock"):
            with pytest.raises(Fault) as caught:
                await served.call("PlaceOrder", "A", 1)
            assert caught.value.detail[0].tag == detail


@pytest.mark.slow
async def test_a_username_token_names_the_caller_and_is_not_stored():
    old = UsernameToken("shop", "s3cret-of-shop", use_digest=True, created=datetime(2020, 1, 1, tzinfo=UTC))
    async with serving(f'{FIXED}, users = {{ shop = "secret:shop" }}') as served:
        for digest in (False, True):
            await served.call(
                "PlaceOrder", "A", 1, client={"wsse": UsernameToken("shop", "s3cret-of-shop", use_digest=digest)}
            )
        refused = [
            (None, "InvalidSecurity"),
            (old, "MessageExpired"),
            (UsernameToken("nobody", ""), "FailedAuthentication"),
        ]
        refused += [
            (UsernameToken("shop", "wrong", use_digest=digest), "FailedAuthentication") for digest in (False, True)
        ]
        for token, code in refused:
            with pytest.raises(Fault) as caught:
                await served.call("PlaceOrder", "A", 1, client={"wsse": token})
            assert caught.value.code == f"wsse:{code}"
        twice = signed(envelope(ORDER), UsernameToken("shop", "s3cret-of-shop", use_digest=True))
        assert [(await served.post(twice)).status_code for _ in range(2)] == [200, 500]
        assert len(await served.routed()) == 3
        assert {item.values["headers.About"] for item in served.out.taken} == {"PlaceOrder shop -"}
        store = Path(served.harness.bus.config.bus.data)
        assert not any(b"s3cret-of-shop" in file.read_bytes() for file in store.rglob("*") if file.is_file())


@pytest.mark.slow
async def test_only_the_signed_body_is_routed(tmp_path: Path):
    ours, shop, stranger = (rsa_pair(tmp_path, name) for name in ("esb", "shop", "stranger"))
    good = signed(envelope(ORDER, header='<Tenant xmlns="urn:orders">north</Tenant>'), signer(shop))

    def moved(keeps_id: bool) -> bytes:
        """The signed Body lies in the Header, and another one has its place."""
        root = etree.fromstring(good)
        root[0].append(deepcopy(root[1]))
        root[1].find(".//{*}Count").text = "999"
        if not keeps_id:
            root[1].attrib.clear()
        return etree.tostring(root)

    expired = f'<w:Security xmlns:w="{WSU.replace("utility", "secext")}"><Timestamp xmlns="{WSU}"><Created>2020-01-01T00:00:00Z</Created></Timestamp></w:Security>'
    refused = [
        (envelope(ORDER), "InvalidSecurity"),
        (good.replace(b">2<", b">9<"), "FailedCheck"),
        (signed(envelope(ORDER), signer(stranger)), "FailedCheck"),
        (moved(keeps_id=True), "FailedCheck"),
        (moved(keeps_id=False), "FailedCheck"),
        (good.replace(b'<Reference URI="#', b'<Reference URI="file:'), "FailedCheck"),
        (good.replace(b"</Signature>", b"<Object/></Signature>"), "InvalidSecurity"),
        (signed(envelope(ORDER), Signature(shop.key, shop.cert)), "UnsupportedAlgorithm"),
        (signed(envelope(ORDER, header=expired), signer(shop)), "MessageExpired"),
    ]
    keys = f'trust = ["{ours.cert}", "{shop.cert}"], sign = {{ cert = "{ours.cert}", key = "{ours.key}" }}'
    async with serving(f"{FIXED}, {keys}") as served:
        for body, code in refused:
            assert etree.fromstring((await served.post(body)).content).findtext(".//faultcode") == f"wsse:{code}", body
        assert await served.routed() == []
        for port in ("Soap11", "Soap12"):
            assert (await served.call("PlaceOrder", "A", 1, port=port, client={"wsse": signer(shop, ours)})).Number == 7
        assert (await served.post(good.replace(b">2<", b"><!-- x -->2<"))).status_code == 200
        assert (await served.routed())[-1] == ORDER.encode()
        assert served.out.taken[-1].values["headers.About"] == "PlaceOrder shop -"
    async with serving(f'{FIXED}, trust = ["{shop.cert}"], allow_sha1 = true') as served:
        assert (await served.post(signed(envelope(ORDER), Signature(shop.key, shop.cert)))).status_code == 200


@pytest.mark.slow
async def test_routes_share_a_path_and_a_paused_one_keeps_its_operation():
    notices = '[target.log]\nmemory = "log"\n[route.notices]\nto = ["log"]\nfrom = { soap = "contracts/orders.wsdl", operation = "Notify" }\n'
    notice = envelope('<Notice xmlns="urn:orders">late</Notice>')
    async with serving('responses = ["placed.xml"]', notices) as served:
        responses = [await served.post(body) for body in (notice, envelope(ORDER))]
        assert [item.status_code for item in responses] == [202, 200], [item.text for item in responses]
        text = served.harness.bus.config.file.read_text()
        await served.harness.apply_config(text + 'paused = "repairs"')
        await until(lambda: "repairs" in str(served.harness.bus.services.healths))
        assert [(await served.post(body)).status_code for body in (notice, envelope(ORDER))] == [503, 200]
        assert (len(await served.routed()), len(served.harness.targets["log"].bodies)) == (2, 1)


async def test_a_route_with_auth_shows_nothing_to_a_stranger():
    async with serving(f'{FIXED}, auth = "shops"', '[auth.shops]\napi-key = "file:keys"') as served:
        assert (await served.post(envelope(ORDER))).status_code == 401
        assert (await asyncio.to_thread(served.session.get, f"{served.url}?wsdl")).status_code == 401


@pytest.mark.slow
async def test_a_changed_schema_takes_effect_with_the_configuration_and_a_broken_one_does_not():
    long = envelope(ORDER.replace("Größe", "much too long"))
    async with serving(FIXED) as served:
        schema = served.harness.bus.config.folder / "contracts/types/sku.xsd"
        text = schema.read_text()
        schema.write_text(text.replace("xs:string", "xs:text"))
        with pytest.raises(ConfigError, match="cannot be used"):
            await served.harness.apply_config()
        assert (await served.post(long)).status_code == 500
        schema.write_text(text.replace('"10"', '"20"'))
        await served.harness.apply_config()
        await listening(served)
        assert (await served.post(long)).status_code == 200
