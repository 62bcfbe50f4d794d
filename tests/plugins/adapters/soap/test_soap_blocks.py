"""Header blocks: on their way through the bus, from the configuration with secrets, and the block Security."""

from pathlib import Path

import pytest
from esb_plugins.adapters.soap import TARGET
from lxml import etree
from support.plugin_context import options_of
from support.soap_lab import DONE, NAMESPACES, PASSWORD, UPLOAD, WSDL, WSDL_1_2, between, envelope, http_response, lab

from esb import OptionError, Rejected, Unauthorized

OASIS = "http://docs.oasis-open.org/wss/2004/01/oasis-200401-wss-wssecurity"
OPTIONS = '<Options xmlns="urn:lab" e:mustUnderstand="1">test</Options>'
TENANT = '<Tenant xmlns="urn:other">Größe\n&amp;</Tenant>'
LOGIN = {"user": "esb", "password": "secret:lab"}
OLD_TIMESTAMP = f'<Timestamp xmlns="{OASIS}-utility-1.0.xsd"><Created>2020-01-01T00:00:00Z</Created></Timestamp>'
TOKEN = "<UsernameToken><Username>shop</Username><Password>of-the-shop</Password></UsernameToken>"
AUTH = '<Auth xmlns="urn:lab" key=""><User>{source.operation}&amp;</User><Password/></Auth>'


def security(content: str) -> str:
    return f'<Security xmlns="{OASIS}-secext-1.0.xsd">{content}</Security>'


def names(parent) -> list[str]:
    return [etree.QName(item).localname for item in parent]


def blocks(body: bytes) -> dict[str, str]:
    return {etree.QName(item).localname: item.text for item in etree.fromstring(body).iterfind("{*}Header/*")}


@pytest.mark.slow
async def test_header_blocks_pass_the_bus_in_both_directions_and_between_versions():
    async with between(target_wsdl=WSDL_1_2) as bus:
        response = http_response(envelope(header=OPTIONS.replace('"1"', '"true"') + TENANT, version="1.2"))
        _, _, body = await bus.post(envelope(UPLOAD, OPTIONS + TENANT), response)
        (seen,) = bus.peer.seen
    for document, version in [(seen.body, "1.2"), (body, "1.1")]:
        assert blocks(document) == {"Options": "test", "Tenant": "Größe\n&"}
        assert etree.fromstring(document)[0][0].attrib == {f"{{{NAMESPACES[version]}}}mustUnderstand": "1"}


async def test_the_blocks_of_a_fault_reach_the_sender_and_an_http_sender_gets_only_the_body():
    refusal = "<e:Fault><faultcode>e:Client</faultcode><faultstring>no</faultstring></e:Fault>"
    async with between() as bus:
        assert "Tenant" in blocks((await bus.post(envelope(UPLOAD), http_response(envelope(refusal, TENANT), 500)))[2])
        status, headers, body = await bus.post(UPLOAD.encode(), http_response(envelope(header=TENANT)), "/plain")
    assert (status, body) == (200, DONE.encode()) and "Tenant" not in str(headers)


@pytest.mark.parametrize(
    ("came_with", "option", "sent", "left"),
    [
        ("{urn:shop}Order", {}, ["Options"], "Tenant"),
        ("{urn:shop}Order", {"pass_blocks": ["*"]}, ["Options", "Tenant"], ""),
        ("{urn:lab}Upload", {"pass_blocks": ["Tenant"]}, ["Tenant"], ""),
        ("{urn:lab}Upload", {"pass_blocks": []}, [], ""),
    ],
)
async def test_another_operation_gets_its_declared_blocks_and_the_others_are_named(
    tmp_path, caplog, came_with, option, sent, left
):
    header = f'<Header for="{came_with}"><Options xmlns="urn:lab">test</Options>{TENANT}</Header>'
    async with lab(tmp_path, **option) as service:
        note = (await service.call(headers={"soap:header": header})).note
        assert list(blocks(service.peer.seen[0].body)) == sent
    assert (f"not sent: {left}" in note, "not sent" in caplog.text) == (bool(left), bool(left))


async def test_the_security_of_a_sender_is_named_but_neither_stored_nor_sent(caplog):
    async with between() as bus:
        await bus.post(envelope(UPLOAD, security(TOKEN)))
        assert blocks(bus.peer.seen[0].body) == {} and "not sent: Security" in caplog.text
        assert b"of-the-shop" not in stored(bus)


async def test_with_envelope_the_reply_and_ok_have_the_blocks_of_the_response(tmp_path):
    async with lab(tmp_path, envelope=True, ok='reply.Envelope.Header.Options == "test"') as service:
        receipt = await service.call(http_response(envelope(header='<Options xmlns="urn:lab">test</Options>')))
    assert blocks(receipt.reply.body) == {"Options": "test"} and DONE.encode() in receipt.reply.body


def stored(bus) -> bytes:
    return b"".join(file.read_bytes() for file in Path(bus.harness.bus.config.bus.data).rglob("*") if file.is_file())


async def test_a_secret_in_a_block_is_sent_and_is_nowhere_else_although_the_service_repeats_it(caplog):
    target = f"""blocks = ['{AUTH}']\nsecrets = {{ Password = "secret:lab", "@key" = "secret:lab" }}"""
    echo = f'<Auth xmlns="urn:lab"><Password>{PASSWORD.replace("&", "&amp;").replace("<", "&lt;")}</Password></Auth>'
    refusal = "<e:Fault><faultcode>e:Client</faultcode><faultstring>no</faultstring></e:Fault>"
    forged = '<Auth xmlns="urn:lab"><Password/></Auth><Echo xmlns="urn:lab"><Password/></Echo>'
    async with between(target=target.replace("source.operation", "message.route")) as bus:
        answers = [
            (await bus.post(envelope(UPLOAD, forged), response))[2]
            for response in (http_response(envelope(header=echo)), http_response(envelope(refusal, echo), 500))
        ]
        await bus.harness.settled()
        auth, other = etree.fromstring(bus.peer.seen[0].body)[0]
        assert ([item.text for item in auth], auth.get("key"), other[0].text) == (["lab&", PASSWORD], PASSWORD, None)
        assert b"of-the-lab" not in b"".join([*answers, stored(bus), caplog.text.encode()])


async def test_a_missing_secret_is_a_refused_login(tmp_path):
    async with lab(tmp_path, blocks=["<Password/>"], secrets={"Password": "secret:other"}) as service:
        with pytest.raises(Unauthorized):
            await service.call()


def test_blocks_and_their_secrets_are_checked_with_the_configuration():
    def options(**given):
        return options_of(TARGET, soap="lab.wsdl", operation="Upload", **given)

    with pytest.raises(OptionError, match="block 1 is not XML"):
        TARGET.check(options(blocks=["<a>"]))
    with pytest.raises(OptionError, match='no block of the option blocks has "Key"'):
        TARGET.check(options(blocks=[AUTH], secrets={"Key": "secret:lab"}))
    assert list(TARGET.warnings(options(blocks=[AUTH]))) == []
    (warning,) = TARGET.warnings(options(blocks=["<a><Password>hunter2</Password></a>"]))
    assert "W326" in str(warning) and "hunter2" not in str(warning)


@pytest.mark.parametrize(
    ("policy", "login", "content"),
    [
        ("", {}, ["UsernameToken"]),
        ("", {"timestamp": True}, ["Timestamp", "UsernameToken"]),
        ("<IncludeTimestamp/>", {}, ["Timestamp", "UsernameToken"]),
        ("<IncludeTimestamp/>", {"timestamp": False}, ["UsernameToken"]),
    ],
)
async def test_a_timestamp_stands_before_the_login_if_the_option_or_the_wsdl_asks(tmp_path, policy, login, content):
    async with lab(tmp_path, WSDL.replace("<!-- policy -->", policy), login=LOGIN | login) as service:
        await service.call()
        assert names(service.sent.find(".//{*}Security")) == content


async def test_a_password_as_text_gets_a_new_nonce_in_each_request(tmp_path):
    async with lab(tmp_path, login=LOGIN | {"nonce": True}) as service:
        tokens = [await service.call() and service.sent.find(".//{*}UsernameToken") for _ in range(2)]
    assert (names(tokens[0]), tokens[0][1].text) == (["Username", "Password", "Nonce", "Created"], PASSWORD)
    assert tokens[0][2].text != tokens[1][2].text


async def test_the_security_of_the_body_joins_the_login_and_its_timestamp_is_renewed(tmp_path):
    assertion = (
        '<a:Assertion xmlns:a="urn:oasis:names:tc:SAML:2.0:assertion" ID="1"><a:Issuer>x</a:Issuer></a:Assertion>'
    )
    async with lab(tmp_path, login=LOGIN) as service:
        receipt = await service.call(body=envelope(UPLOAD, security(OLD_TIMESTAMP + TOKEN + assertion)))
        (block,) = service.sent.findall(".//{*}Security")
    assert names(block) == ["Timestamp", "UsernameToken", "Assertion"]
    assert (block.findtext(".//{*}Username"), block.findtext(".//{*}Created")[:4] > "2020") == ("esb", True)
    assert "not sent: Security/UsernameToken" in receipt.note


async def test_without_a_login_the_security_of_the_body_is_sent_unless_it_is_signed(tmp_path):
    async with lab(tmp_path) as service:
        await service.call(body=envelope(UPLOAD, security(TOKEN)))
        assert service.sent.findtext(".//{*}Username") == "shop"
        with pytest.raises(Rejected, match="Security has a signature.*option sign"):
            await service.call(
                body=envelope(UPLOAD, security('<Signature xmlns="http://www.w3.org/2000/09/xmldsig#"/>'))
            )
        assert len(service.peer.seen) == 1


async def test_the_source_answers_a_timestamp_with_a_timestamp():
    async with between() as bus:
        bodies = [(await bus.post(envelope(UPLOAD, header)))[2] for header in (security(OLD_TIMESTAMP), "")]
    assert [b"Timestamp" in body for body in bodies] == [True, False]
