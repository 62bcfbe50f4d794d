"""The target `soap` against a service that reads its requests with zeep and xmlsec."""

from base64 import b64decode, b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
import zeep
from esb_plugins.adapters.soap import TARGET
from lxml import etree
from support.certificates import Authority, rsa_pair
from support.http_peer import answer, peer
from support.plugin_context import FakeServices, make_context, options_of
from support.soap_server import (
    FOLDER,
    ORDER,
    PLACED,
    WSDL,
    SoapServer,
    envelope,
    fault,
    include,
    multipart,
    signed,
    signer,
    soap_server,
)
from support.waiting import until
from zeep.exceptions import SignatureVerificationFailed
from zeep.wsse.signature import verify_envelope
from zeep.wsse.username import UsernameToken

from esb import Delivery, MaybeSent, OptionError, Rejected, Throttled, Unauthorized, Unavailable

ID = "0190a3f2-7c1e-7000-8000-000000000001.erp"
SCAN = b"\0" + bytes(range(256)) * 400 + b"\r\n--\0"
PASSWORD = "s3<ret&é"


@pytest.fixture
async def server() -> AsyncIterator[SoapServer]:
    async with soap_server() as server:
        yield server


@asynccontextmanager
async def calling(server: SoapServer, id_header: str | None = None, **given: Any) -> AsyncIterator[Any]:
    options = options_of(
        TARGET, **{"soap": "contracts/orders.wsdl", "operation": "PlaceOrder", "url": server.url, **given}
    )
    context = make_context(FakeServices(folder=FOLDER, secrets={"erp": PASSWORD}), "target.erp", id_header=id_header)
    async with TARGET.open(options, context) as target:
        yield lambda body=ORDER: target.deliver(
            Delivery(id=ID, message_id=ID, route="r", target="erp", content=body.encode())
        )


def read_by_zeep(port: str, operation: str, root: Any) -> Any:
    with zeep.Client(str(WSDL)) as client:
        return client.wsdl.services["Orders"].ports[port].binding.get(operation).input.deserialize(root)


async def test_a_large_request_arrives_whole_after_an_early_response_and_its_url_is_encoded(server):
    uploads = []

    async def respond_then_read(reader, writer):
        writer.write(answer(200, envelope(PLACED), content_type="text/xml"))
        uploads.append(await reader.readexactly(int(early.seen[0].headers["content-length"])))

    order = ORDER.replace("<Count>", " " * 8_000_000 + "<Count>")
    async with peer(respond_then_read, early=True) as early, calling(server, url=early.url("/Büro Nord")) as call:
        await call(order)
        await until(lambda: uploads)
    assert early.seen[0].line == "POST /B%C3%BCro%20Nord HTTP/1.1"
    assert len(uploads[0]) > 8_000_000


async def test_the_http_headers_of_a_response_are_named_as_left_out(server):
    server.headers = {"X-Total": "7"}
    options = options_of(TARGET, soap="contracts/orders.wsdl", operation="PlaceOrder", url=server.url)
    sent = Delivery(id=ID, message_id=ID, route="r", target="erp", content=ORDER.encode(), wants_response=True)
    async with TARGET.open(options, make_context(FakeServices(folder=FOLDER), "target.erp")) as target:
        await target.deliver(sent)
    assert sent.exchange.headers["(left out of the response)"] == "x-total"


@pytest.mark.parametrize(
    ("version", "media", "action"),
    [
        ("1.1", "text/xml; charset=utf-8", '"urn:orders:place"'),
        ("1.2", 'application/soap+xml; charset=utf-8; action="urn:orders:place"', None),
    ],
)
async def test_an_operation_is_called_by_its_name_and_its_response_is_the_reply(server, version, media, action):
    async with calling(server, version=version) as call:
        receipt = await call()
    (request,) = server.requests
    order = read_by_zeep(f"Soap{version.replace('.', '')}", "PlaceOrder", request.root).body
    assert (order.Sku, order.Count) == ("Größe", 2)
    assert (request.headers["Content-Type"], request.headers.get("SOAPAction")) == (media, action)
    assert (receipt.reply.body, receipt.reply.media_type) == (PLACED.encode(), "application/xml")


async def test_the_parts_of_an_rpc_operation_are_checked_by_their_types(server):
    server.answers = [
        (200, envelope('<o:PriceResponse xmlns:o="urn:orders"><amount>1.5</amount></o:PriceResponse>'), "text/xml")
    ]
    question = '<o:Price xmlns:o="urn:orders"><sku>A</sku><count>3</count></o:Price>'
    async with calling(server, operation="Price") as call:
        assert (await call(question)).note.startswith("200 <o:PriceResponse")
        with pytest.raises(Rejected, match="'many' is not a valid value"):
            await call(question.replace("3", "many"))
    assert [read_by_zeep("Soap11", "Price", request.root).count for request in server.requests] == [3]


async def test_a_request_is_sent_in_the_order_of_its_schema(server):
    async with calling(server) as call:
        await call('<PlaceOrder xmlns="urn:orders"><Count>2</Count><Sku>A</Sku></PlaceOrder>')
    server.answers = [
        (200, envelope('<o:PriceResponse xmlns:o="urn:orders"><amount>1.5</amount></o:PriceResponse>'), "text/xml")
    ]
    async with calling(server, operation="Price") as call:
        await call('<o:Price xmlns:o="urn:orders"><count>3</count><sku>A</sku></o:Price>')
    assert [[child.text for child in request.root[-1][0]] for request in server.requests] == [["A", "2"], ["A", "3"]]


async def test_a_body_that_does_not_fit_the_wsdl_is_not_sent(server):
    bodies = {
        ORDER.replace("Größe", "much too long"): "Sku.*maxLength",
        ORDER.replace(' xmlns="urn:orders"', ""): "must be {urn:orders}PlaceOrder",
        ORDER.replace("</Count>", "</Count><Password>hunter2</Password>"): "Password': the value is not valid.$",
        '{"sku": 1}': "not XML",
        "": "the body is empty",
        '<!DOCTYPE a [<!ENTITY b "c">]>' + ORDER: "DOCTYPE",
    }
    async with calling(server) as call:
        for body, reason in bodies.items():
            with pytest.raises(Rejected, match=reason) as caught:
                await call(body)
            assert caught.value.code == "D447"
    assert server.requests == []


async def test_faults_and_other_answers_are_classified(server):
    wsse = '<faultcode xmlns:w="http://docs.oasis-open.org/wss/2004/01/oasis-200401-wss-wssecurity-secext-1.0.xsd">'
    subcode = "<e:Fault><e:Code><e:Value>e:Sender</e:Value><e:Subcode><e:Value>e:Locked</e:Value></e:Subcode></e:Code></e:Fault>"
    answers = [
        (500, fault("e:Client"), Rejected),
        (200, fault("e:Client.Order"), Rejected),
        (500, fault("e:Server"), Unavailable),
        (500, fault("e:Server", '<OutOfStock xmlns="urn:orders"/>'), Rejected),
        (500, fault("e:Client", "<Locked/>"), Unavailable),
        (400, envelope(subcode, "1.2"), Unavailable),
        (500, fault("w:FailedAuthentication").replace(b"<faultcode>", wsse.encode()), Unauthorized),
        (503, fault("e:Server"), Throttled),
        (401, b"", Unauthorized),
        (502, b"<html/>", Unavailable),
        (404, b"nothing", Rejected),
        (200, b"<html/>", MaybeSent),
        (200, b"", MaybeSent),
        (200, envelope("<Other/>"), MaybeSent),
    ]
    async with calling(server, faults={"Locked": "transient", "Duplicate": "delivered"}) as call:
        for status, body, error in answers:
            server.answers = [(status, body, "text/xml")]
            with pytest.raises(error):
                await call()
        server.answers = [
            (500, fault("e:Client", "<Duplicate/>"), "text/xml"),
            (200, envelope(PLACED.replace("7", "x")), "text/xml"),
        ]
        assert "Duplicate" in (await call()).note
        assert "does not fit the schema" in (await call()).note


async def test_the_delivery_id_is_the_message_id_and_a_response_to_another_does_not_count(server):
    related = '<RelatesTo xmlns="http://www.w3.org/2005/08/addressing">urn:uuid:other</RelatesTo>'
    server.answers = [(200, envelope(PLACED, header=related), "text/xml")]
    async with calling(server, id_header="MessageID") as call:
        with pytest.raises(MaybeSent, match="another message"):
            await call(envelope(ORDER, header='<Tenant xmlns="urn:orders">north</Tenant>').decode())
    (request,) = server.requests
    assert [block.text for block in request.root[0]] == ["north", "urn:orders:place", f"urn:esb:{ID}", server.url]
    assert "MessageID" not in request.headers


@pytest.mark.parametrize("digest", [False, True])
async def test_the_username_token_is_the_one_that_zeep_makes(server, digest):
    async with calling(server, login={"user": "esb", "password": "secret:erp", "digest": digest}) as call:
        await call()
    token = server.requests[0].root.find(".//{*}UsernameToken")
    model = UsernameToken("esb", PASSWORD, use_digest=digest, zulu_timestamp=True)
    if digest:
        model.nonce = type("Nonce", (), {"encode": lambda *_: b64decode(token.findtext("{*}Nonce"))})()
        model.created = datetime.fromisoformat(token.findtext("{*}Created"))
    wanted = model.apply(etree.fromstring(envelope("")), {})[0].find(".//{*}UsernameToken")
    assert [(item.tag, item.text, item.items()) for item in token] == [
        (item.tag, item.text, item.items()) for item in wanted
    ]


@pytest.mark.slow
async def test_signatures_cover_attachments_in_both_directions(server, tmp_path: Path):
    ours, theirs = rsa_pair(tmp_path, "esb"), rsa_pair(tmp_path, "erp")
    scan = f"<Scan>{b64encode(SCAN).decode()}</Scan>"
    answer = signed(envelope(PLACED.replace("</Number>", f"</Number>{scan}")), signer(theirs))
    packed = answer.replace(scan.encode(), include("scan").encode())
    server.answers = [
        (200, *multipart(packed, scan=SCAN)),
        (200, *multipart(packed, scan=SCAN + b"!")),
        (200, signed(envelope(PLACED), signer(ours)), "text/xml"),
        (200, envelope(PLACED), "text/xml"),
    ]
    options = {"mtom": ["Scan"], "sign": {"cert": str(ours.cert), "key": str(ours.key)}, "trust": [str(theirs.cert)]}
    async with calling(server, addressing=True, **options) as call:
        receipt = await call(ORDER.replace("</Count>", "</Count>" + scan.replace("AAAB", "AAAB\n")))
        for _ in range(3):
            with pytest.raises(MaybeSent, match="not signed|wsse:Security"):
                await call()
    request = server.requests[0]
    assert SCAN in request.body and scan.encode() in receipt.reply.body
    verify_envelope(request.root, ours.cert)
    request.root.find(".//{*}MessageID").text = "changed"
    with pytest.raises(SignatureVerificationFailed):
        verify_envelope(request.root, ours.cert)
    with pytest.raises(OptionError, match="erp.key is not the key"):
        async with calling(server, sign={"cert": str(ours.cert), "key": str(theirs.key)}):
            pass


async def test_a_one_way_operation_over_tls_is_signed_with_an_ec_key(tmp_path: Path):
    authority = Authority(tmp_path)
    pair = authority.issue("erp")
    async with soap_server(pair.server()) as server:
        server.answers = [(202, b"", "text/xml")]
        options = {"tls": {"ca": str(authority.cert)}, "sign": {"cert": str(pair.cert), "key": str(pair.key)}}
        async with calling(server, operation="Notify", url=server.url.replace("http", "https"), **options) as call:
            assert (await call('<Notice xmlns="urn:orders">late</Notice>')).note == "202"
    verify_envelope(server.requests[0].root, pair.cert)


async def test_a_request_keeps_its_cdata_sections_but_not_its_comments(server):
    async with calling(server) as call:
        await call(ORDER.replace("Größe", "<![CDATA[<a/>]]><!-- x -->b<?p?>c"))
    assert b"<Sku><![CDATA[<a/>]]>bc</Sku>" in server.requests[0].body
