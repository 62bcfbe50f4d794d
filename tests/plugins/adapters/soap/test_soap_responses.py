"""The meaning of a response for the target `soap`: `ok`, responses that are hard to read, attachments, faults of WCF."""

from base64 import b64decode

import pytest
from lxml import etree
from requests_toolbelt.multipart.decoder import MultipartDecoder
from support.soap_lab import DONE, UPLOAD, WSDL, WSDL_1_2, between, envelope, http_response, lab

from esb import MaybeSent, OptionError, Rejected, Throttled, Unauthorized, Unavailable

OK = 'reply.UploadResponse.Success == "true"'
PDF = b"%PDF\r\n\x00\xff\n--"
WSA = "http://www.w3.org/2005/08/addressing"
WSSE = "http://docs.oasis-open.org/wss/2004/01/oasis-200401-wss-wssecurity-secext-1.0.xsd"
DISPATCHER = "http://schemas.microsoft.com/net/2005/12/windowscommunicationfoundation/dispatcher"


def result(success: str, message: str) -> bytes:
    return envelope(DONE.replace("true</Success>", f"{success}</Success><Message>{message}</Message>"))


def fault(version: str, code: str, namespace: str, *subcodes: str, detail: str = "") -> bytes:
    """As WCF writes it: in SOAP 1.1 the last subcode takes the place of the code."""
    if version == "1.1":
        content = f'<faultcode xmlns:a="{namespace}">a:{subcodes[-1]}</faultcode><faultstring>no</faultstring>'
        return envelope(f"<e:Fault>{content}<detail>{detail}</detail></e:Fault>")
    nested = "".join(f'<e:Subcode><e:Value xmlns:a="{namespace}">a:{name}</e:Value>' for name in subcodes)
    content = f"<e:Code><e:Value>e:{code}</e:Value>{nested}{'</e:Subcode>' * len(subcodes)}</e:Code>"
    content += f"<e:Reason><e:Text>no</e:Text></e:Reason><e:Detail>{detail}</e:Detail>"
    return envelope(f"<e:Fault>{content}</e:Fault>", version="1.2")


def multipart(root: bytes, *parts: tuple[str, bytes], kind: str = "text/xml", end: bytes = b"\r\n") -> bytes:
    heads = [("Content-Type: text/xml\n", root), *parts]
    body = b"".join(
        b"--uuid:1%b%b%b%b%b" % (end, head.encode().replace(b"\n", end), end, data, end) for head, data in heads
    )
    return http_response(body + b"--uuid:1--", media=f'multipart/related; type="{kind}";boundary="uuid:1"')


async def test_a_success_that_ok_refuses_is_rejected_with_the_response(tmp_path):
    async with lab(tmp_path, ok=OK) as service:
        assert (await service.call()).reply.body == DONE.encode()
        with pytest.raises(Rejected, match="`ok` is false") as caught:
            await service.call(http_response(result("false", "E99 not stored")))
    assert caught.value.code == "D443" and b"E99 not stored" in caught.value.evidence


async def test_ok_never_makes_a_success_of_a_fault(tmp_path):
    async with lab(tmp_path, ok="status in [200, 404]", classes={"200": "delivered"}) as service:
        with pytest.raises(Rejected, match="fault"):
            await service.call(http_response(fault("1.1", "Sender", "urn:lab", "Refused")))
        assert (await service.call(http_response(b"gone", 404, "text/plain"))).note == "404"


async def test_later_classes_and_auth_status_work_as_for_http(tmp_path):
    options = {"later": 'reply.UploadResponse.Message == "busy"', "classes": {"500": "permanent", "423": "transient"}}
    async with lab(tmp_path, ok=OK, auth_status=[403], **options) as service:
        await service.call()
        for response, error in [
            (http_response(result("false", "busy")), Unavailable),
            (http_response(result("false", "wrong")), Rejected),
            (http_response(b"", 423), Unavailable),
            (http_response(b"", 403), Unauthorized),
            (http_response(fault("1.1", "Receiver", DISPATCHER, "InternalServiceFault"), 500), Rejected),
        ]:
            with pytest.raises(error):
                await service.call(response)


@pytest.mark.parametrize(
    ("body", "text", "remark"),
    [
        (result("true", "a&#x1B;&#30;b\x01"), "a\ufffd\ufffdb\ufffd", "U+FFFD"),
        (b'\r\n <?xml version="1.0" encoding="utf-8"?>' + result("true", "é&#10;") + b"\0", "é\n", "200 <Upload"),
        (
            b'\xef\xbb\xbf\xef\xbb\xbf\n<?xml version="1.0" encoding="utf-16"?>' + result("true", "é"),
            "é",
            "200 <Upload",
        ),
    ],
)
async def test_a_success_that_is_nearly_xml_is_delivered_and_the_note_names_the_change(tmp_path, body, text, remark):
    async with lab(tmp_path, ok=OK) as service:
        receipt = await service.call(http_response(body))
    assert etree.fromstring(receipt.reply.body).findtext("{*}Message") == text
    assert remark in receipt.note


POLISH = result("true", "@").replace(b"@", "Łódź".encode("cp1250"))


@pytest.mark.parametrize(("options", "fields"), [({"ok": OK}, {}), ({}, {"wants_response": True})])
async def test_a_needed_response_is_read_only_in_its_declared_encoding(tmp_path, options, fields):
    async with lab(tmp_path, **options) as service:
        with pytest.raises(MaybeSent, match=r"line 1 .* \(byte 0xA3\)") as caught:
            await service.call(http_response(POLISH), **fields)
        receipt = await service.call(http_response(POLISH, media="text/xml; charset=windows-1250"), **fields)
    assert (caught.value.code, caught.value.is_answered) == ("D455", True)
    assert etree.fromstring(receipt.reply.body).findtext("{*}Message") == "Łódź"


async def test_a_wrong_byte_changes_no_outcome_that_needs_no_letters(tmp_path):
    refusal = fault("1.1", "Sender", "urn:lab", "Refused").replace(b">no<", b">ung\xfcltig<")
    async with lab(tmp_path) as service:
        receipt = await service.call(http_response(POLISH))
        with pytest.raises(Rejected, match="Refused"):
            await service.call(http_response(refusal, 500))
    assert (receipt.reply, "byte 0xA3" in receipt.note) == (None, True)


async def test_a_fault_with_a_control_character_is_still_a_fault(tmp_path):
    async with lab(tmp_path) as service:
        with pytest.raises(Rejected, match="Refused"):
            await service.call(
                http_response(fault("1.1", "Sender", "urn:lab", "Refused").replace(b">no<", b">&#x15;<"), 500)
            )


async def test_a_success_that_cannot_be_read_is_marked_as_answered(tmp_path):
    bodies = [b"", b"<html/>", envelope()[:-5], envelope("<Other/>"), envelope(DONE + DONE), result("true", "x" * 999)]
    async with lab(tmp_path, max_reply="900B") as service:
        for body in bodies:
            with pytest.raises(MaybeSent) as caught:
                await service.call(http_response(body))
            assert (caught.value.code, caught.value.is_answered) == ("D455", True), body


async def test_a_success_that_cannot_be_read_is_parked_and_not_sent_again(caplog):
    async with between(source='operation = "Ping"') as bus:
        bus.peer.script = [http_response(b"<html/>")]
        await bus.harness.send("lab", UPLOAD)
        await bus.harness.settled()
        await bus.harness.advance(10)
    assert len(bus.peer.seen) == 1 and "is parked: outcome unknown" in caplog.text


@pytest.mark.parametrize("end", [b"\r\n", b"\n"])
@pytest.mark.parametrize("kind", ["text/xml", "application/xop+xml"])
async def test_each_part_of_a_response_is_in_the_reply(tmp_path, kind, end):
    label = 'Content-ID: <label>\nContent-Type: application/pdf\nContent-Disposition: attachment; filename="a.pdf"\n'
    parts = [(label, PDF), ("", b"no headers"), ("Content-Transfer-Encoding: quoted-printable\n", b"a=3Db")]
    async with lab(tmp_path, ok=OK) as service:
        receipt = await service.call(multipart(envelope(), *parts, kind=kind, end=end))
    found = etree.fromstring(receipt.reply.body).findall("{urn:esb}Attachment")
    assert [b64decode(item.text) for item in found] == [PDF, b"no headers", b"a=b"]
    assert dict(found[0].attrib) == {"id": "label", "type": "application/pdf", "name": "a.pdf"}
    assert receipt.note == f"200 {DONE}"


async def test_attachments_pass_the_bus_in_both_directions():
    bound = '<m:multipartRelated xmlns:m="http://schemas.xmlsoap.org/wsdl/mime/"><m:part><soap:body use="literal"/>'
    bound += '</m:part><m:part><m:content part="scan" type="image/png"/></m:part></m:multipartRelated>'
    wsdl = WSDL.replace('<soap:body use="literal"/>', bound, 1)
    wsdl = wsdl.replace('element="t:Upload"/>', 'element="t:Upload"/><part name="scan" type="s:base64Binary"/>')
    request = multipart(envelope(UPLOAD), ("Content-ID: <scan>\nContent-Type: image/png\n", b"\x89PNG"))
    async with between(wsdl) as bus:
        _, headers, body = await bus.post(
            request.partition(b"\r\n\r\n")[2],
            multipart(envelope(), ("Content-ID: <label>\n", PDF)),
            media='multipart/related; type="text/xml"; boundary="uuid:1"',
        )
        (seen,) = bus.peer.seen
    for content, media, element, name, data in [
        (seen.body, seen.headers["content-type"], UPLOAD, b"<scan>", b"\x89PNG"),
        (body, headers["content-type"], DONE, b"<label>", PDF),
    ]:
        root, part = MultipartDecoder(content, media).parts
        assert element.encode() in root.content and (part.headers[b"Content-ID"], part.content) == (name, data)


@pytest.mark.parametrize("version", ["1.1", "1.2"])
async def test_a_fault_of_wcf_has_the_same_meaning_in_both_versions(tmp_path, version):
    faults = [
        (("Receiver", DISPATCHER, "InternalServiceFault"), Unavailable, "InternalServiceFault"),
        (("Receiver", DISPATCHER, "DeserializationFailed"), Rejected, "DeserializationFailed"),
        (("Receiver", WSA, "EndpointUnavailable"), Unavailable, "EndpointUnavailable"),
        (("Receiver", "http://schemas.microsoft.com/ws/2005/05/addressing/none", "ServerTooBusy"), Throttled, "Busy"),
        (("Sender", WSA, "ActionNotSupported"), Rejected, "addressing = true"),
        (("Sender", WSA, "InvalidAddressingHeader", "ActionMismatch"), Rejected, "differs from the action"),
        (("Sender", WSSE, "InvalidSecurity"), Unauthorized, "timestamp = true"),
        (("Sender", "http://schemas.xmlsoap.org/ws/2005/02/trust", "FailedAuthentication"), Unauthorized, "Failed"),
        (("Sender", "http://schemas.xmlsoap.org/ws/2005/02/sc", "BadContextToken"), Unauthorized, "not supported"),
        (("Sender", "urn:lab", "ServerTooBusy"), Rejected, "ServerTooBusy"),
    ]
    async with lab(tmp_path, WSDL if version == "1.1" else WSDL_1_2) as service:
        for codes, error, text in faults:
            with pytest.raises(error, match=text):
                await service.call(http_response(fault(version, *codes), 500))
        with pytest.raises(Rejected, match=rf"SOAP {version}\. Choose another port"):
            await service.call(http_response(b"", 415))


async def test_the_exception_of_wcf_is_shown_and_can_be_named_in_faults(tmp_path):
    inner = "<InnerException><InnerException/><Message>no sku</Message><Type>System.ArgumentException</Type></InnerException>"
    detail = f'<ExceptionDetail xmlns="http://schemas.datacontract.org/2004/07/System.ServiceModel">{inner}'
    detail += "<Message>failed</Message><Type>System.Exception</Type></ExceptionDetail>"
    response = http_response(fault("1.1", "Receiver", DISPATCHER, "InternalServiceFault", detail=detail), 500)
    for faults, error in [({}, Unavailable), ({"ArgumentException": "permanent"}, Rejected)]:
        async with lab(tmp_path, faults=faults) as service:
            with pytest.raises(error, match=r"System\.ArgumentException: no sku"):
                await service.call(response)


def with_text(text: str, code: str = "Server") -> bytes:
    content = f"<e:Fault><faultcode>e:{code}</faultcode><faultstring>{text}</faultstring></e:Fault>"
    return http_response(envelope(content), 500)


async def test_a_fault_is_matched_by_its_text_before_its_code_and_other_texts_are_not(tmp_path):
    keys = ("Customer not found", "Order * is gone", "Error 10", "E42", "*ORA-1*")
    faults = {"not found": "permanent", "Server": "auth", "Client.Busy": "throttled"} | dict.fromkeys(keys, "not found")
    wrapped = "Server was unable to process request. ---> customer not\n found: 7"
    async with lab(tmp_path, faults=faults) as service:
        for text in ("Customer not found", wrapped, "Order 7 is gone.", "Error 10", "E42", "E42: no", "in ORA-17"):
            assert (await service.call(with_text(text))).reply.status == 404, text
        for text in ("Error 100", "E42 check has crashed", "Order 7 is locked", ""):
            with pytest.raises(Unauthorized, match="answered the fault Server"):
                await service.call(with_text(text))
        with pytest.raises(Rejected):
            await service.call(with_text("Database not found"))
        with pytest.raises(Throttled, match=r"the fault Client\.Busy;"):
            await service.call(with_text("later", "Client.Busy"))


@pytest.mark.parametrize(
    ("key", "hint"), [("soap:Server", '"Server"'), ("{urn:lab}Gone", '"Gone"'), ("server", '"Server"'), (" ", "a name")]
)
async def test_a_key_of_faults_that_never_matches_is_refused(tmp_path, key, hint):
    with pytest.raises(OptionError) as caught:
        async with lab(tmp_path, faults={key: "permanent"}):
            pass
    assert caught.value.problems[0].hint.startswith(f"write {hint}")


async def test_the_source_refuses_an_action_block_of_another_operation():
    async with between() as bus:
        for action, http, subcode in [
            ("Ping", "; action=urn:lab/Upload", "ActionMismatch"),
            ("No", "", "ActionNotSupported"),
        ]:
            request = envelope(UPLOAD, f'<Action xmlns="{WSA}">urn:lab/{action}</Action>')
            body = (await bus.post(request, media=f"text/xml{http}"))[2]
            assert etree.fromstring(body).findtext(".//faultcode").endswith(subcode)
        assert bus.peer.seen == []
