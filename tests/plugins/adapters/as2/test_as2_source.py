"""The source `as2`: what it accepts, what it refuses, and its receipts. Reports of other products name their tests."""

import hashlib
import random
import subprocess
from base64 import b64encode

import pytest
from esb_plugins.adapters.as2 import ber, layers, mdn
from esb_plugins.adapters.as2.mime import Entity, Unreadable, with_crlf
from support.as2_bus import certificate_of, key_files
from support.as2_partner import ORDER, as2_partner, document, keyring, secured, signed
from support.waiting import until

from esb.engine.ingress import source_runner
from esb.engine.store.journeys import read_journey
from esb.features.alerts.figures import read_certificates


async def test_a_document_is_stored_with_its_names_and_its_evidence_before_the_receipt():
    async with as2_partner() as partner:
        receipt = await partner.send(secured(), message_id="<po-1@bolt>", subject="=?iso-8859-1?Q?M=F6bel_1?=")
        [message] = [row for row in await partner.stored() if row.made == "source"]
        source = (await partner.harness.bus.store.query(read_journey, message.uid)).source
        evidence = await partner.evidence(message.uid)
        assert await partner.received() == [ORDER]
    assert (receipt.message_id, receipt.disposition) == ("po-1@bolt", "processed")
    assert receipt.mic == hashlib.sha256(document().to_bytes()).digest()
    assert (source["from"], source["message_id"], source["name"]) == ("BOLT", "po-1@bolt", "po.edi")
    assert source["subject"] == "Möbel 1"
    headers = partner.harness.targets["from_bolt"].received[0].headers
    assert (headers["x-file-name"], headers["x-file-sha256"]) == ("po.edi", hashlib.sha256(ORDER).hexdigest())
    assert [name for name, _ in evidence] == ["message", "receipt"]
    assert layers.open_layers(Entity.parse(evidence[0][1]), keyring("MILL", "BOLT"), 1000).document.body == ORDER


async def test_a_text_whose_signature_covers_crlf_is_stored_with_its_own_line_ends():
    """phax/phase2 12"""
    text = document(encoding="8bit")
    signature = layers.sign(Entity(text.headers, with_crlf(ORDER)), keyring().ours[0]).signature
    async with as2_partner("encrypt = false") as partner:
        receipt = await partner.send(layers.Signed(text.to_bytes(), signature).to_entity())
        assert await partner.received() == [ORDER]
    assert receipt.mic == hashlib.sha256(with_crlf(text.to_bytes())).digest()


async def test_the_mic_has_the_digest_of_the_signature_in_the_senders_spelling_and_for_openas2_the_requested_one():
    """RFC 4130, 7.4.3; phax/phase2 75; phax/as2-server 28"""
    async with as2_partner() as partner:
        for product, wanted, spelling in [
            (None, "sha256", "sha256"),
            (None, "sha1, SHA-256", "SHA-256"),
            (None, "sha-512", "sha-256"),
            ("ph-OpenAS2/AS2Sender", "sha1", "sha-256"),
            ("OpenAS2 Server v2.10.1 (AS2SenderModule)", "sha-512", "sha-512"),
        ]:
            wishes = f"signed-receipt-protocol=required,pkcs7-signature;signed-receipt-micalg=required,md5,{wanted}"
            _, response = await partner.post(secured(), disposition_notification_options=wishes, user_agent=product)
            mic = hashlib.new(spelling.lower().replace("-", ""), document().to_bytes()).digest()
            assert b"Received-Content-MIC: %b, %b\r\n" % (b64encode(mic), spelling.encode()) in response.body


@pytest.mark.parametrize(
    ("header", "name"),
    [
        (b'Content-Disposition: attachment; filename="=?utf-8?b?TcO2YmVsLmVkaQ==?="', "Möbel.edi"),
        (b"Content-Disposition: attachment; filename*0*=iso-8859-1''M%F6; filename*1=bel.edi", "Möbel.edi"),
        (b"Content-Disposition: attachment; filename=Mobel.edi; filename*=utf-8''M%C3%B6bel.edi", "Möbel.edi"),
        (b'Content-Disposition: attachment; filename="M\xc3\xb6bel.edi"', "Möbel.edi"),
        (b'Content-Disposition: attachment; filename="M\xf6bel.edi"', "Möbel.edi"),
        (b'Content-Type: text/plain; name="=?iso-8859-1?Q?M=F6?=\r\n =?iso-8859-1?Q?bel.edi?="', "Möbel.edi"),
        (b'Content-Disposition: attachment; filename="=?utf-8?q?..=2Fpo.edi?="', "po.edi"),
        (b'Content-Disposition: attachment; filename="=?none?q?M=F6bel?="', "=?none?q?M=F6bel?="),
        (b"Content-Disposition: attachment; filename*=utf-8''M%F6bel.edi", ""),
        (b"Content-Type: text/plain", ""),
    ],
)
def test_a_file_name_is_decoded_and_has_no_folder(header, name):
    assert Entity.parse(header + b"\r\n\r\n").file_name == name


async def test_a_repeat_gets_processed_again_and_a_refused_message_leaves_no_id():
    """OpenAS2/OpenAs2App 260, and abhishek-ram/django-pyas2 8"""
    async with as2_partner(others=["NEXT"]) as partner:
        messages = (secured(signer="NEXT"), secured(), secured())
        receipts = [await partner.send(message, message_id="<same@bolt>") for message in messages]
        assert await partner.received() == [ORDER]
        assert len(await partner.stored()) == 3  # the document, and two pieces of evidence
        await partner.send(secured(signer="NEXT"), message_id="<same@bolt>", as2_from="NEXT")
        await partner.harness.settled()
        assert partner.harness.targets["from_next"].bodies == [ORDER]
    assert [receipt.is_processed for receipt in receipts] == [False, True, True]


async def test_another_document_with_a_known_id_is_held():
    async with as2_partner() as partner:
        for body in (ORDER, b"another"):
            assert (await partner.send(secured(body), message_id="<same@bolt>")).is_processed
        assert await partner.received() == [ORDER]
        assert [row.size for row in await partner.stored() if row.state == "quarantined"] == [len(b"another")]


async def test_old_and_new_keys_of_both_sides_work_while_they_change():
    """OpenAS2/OpenAs2App, pull request 612"""
    cell = certificate_of("BOLT").decode().replace("\n", " ")
    keys = {"key": '["secret:as2", "secret:old"]', "certificate": f'["certificates/next.pem", "{cell}", ""]'}
    async with as2_partner(**keys) as partner:
        for signer, recipient in (("BOLT", "OLD"), ("NEXT", "MILL")):
            assert (await partner.send(secured(signer=signer, recipient=recipient))).is_processed
        partner.keyring = keyring("NEXT")
        assert (await partner.delivery(await partner.deliver())).state == "delivered"
        ends = [item["file"] for item in await read_certificates(partner.control)]
    assert sorted(ends) == ["certificate 1 of BOLT", "certificate 2 of BOLT", "secret:as2", "secret:old"]


def _changed(entity, at):
    body = bytearray(entity.body)
    body[at] ^= 1
    return Entity(entity.headers, bytes(body))


async def test_each_failure_before_the_signature_gets_the_same_error_and_stores_nothing(caplog):
    plain = signed(document())
    causes = {
        "not that of the partner's certificate": secured(signer="NEXT"),
        "has changed since it was signed": Entity(plain.headers, plain.body.replace(b"GS*PO", b"GS*IN")),
        "for another certificate than ours": secured(recipient="OLD"),
        "it is not signed": layers.encrypt(document(), keyring()),
        "CMS structure is damaged": _changed(secured(), -17),
        "over the limit": layers.compress(signed(document(bytes(300_000)))),
        "cut off": Entity(plain.headers, plain.body[:-50]),
    }
    async with as2_partner('max_body = "100kB"') as partner:
        receipts = [await partner.send(message, message_id="<1@bolt>") for message in causes.values()]
        assert not await partner.stored()
    assert {(receipt.disposition, receipt.text, receipt.mic) for receipt in receipts} == {
        (mdn.NOT_AUTHENTIC, receipts[0].text, b"")
    }
    assert next(iter(causes)) in caplog.text
    for cause, message in causes.items():
        with pytest.raises(Unreadable, match=cause):
            layers.open_layers(message, keyring("MILL", "BOLT"), 100_000)


async def test_a_request_that_cannot_be_the_partners_gets_a_status_and_stores_nothing():
    async with as2_partner('max_body = "100kB"') as partner:
        statuses = [
            (await partner.post(secured(), as2_from="bolt"))[0],
            (await partner.post(secured(), message_id=None))[0],
            (await partner.post(secured(), receipt_delivery_option="http://other.example/mdn"))[0],
            (await partner.post(secured(signer="NEXT"), receipt_delivery_option=partner.url))[0],
            (await partner.post(secured(bytes(170_000))))[0],
        ]
        assert (await partner.send(signed(document()))).disposition == mdn.NOT_ENCRYPTED
        assert not await partner.stored()
        assert not partner.requests
    assert statuses == [403, 400, 400, 403, 413]


async def test_a_signed_document_over_the_limit_is_refused_as_such_and_not_as_a_wrong_login():
    packed = layers.encrypt(signed(layers.compress(document(bytes(300_000)))), keyring())
    async with as2_partner('max_body = "1kB"') as partner:
        for message in (secured(bytes(1001)), packed):
            receipt = await partner.send(message)
            assert (receipt.disposition, "max_body" in receipt.text) == (mdn.NOT_PROCESSED, True)
            assert (await partner.post(message, receipt_delivery_option=partner.url))[0] == 400
        for body in (bytes(1000), b""):
            assert (await partner.send(secured(body))).is_processed
        assert await partner.received() == [bytes(1000), b""]


async def test_a_removed_partner_is_unknown_and_the_others_go_on():
    async with as2_partner(others=["NEXT"]) as partner:
        await partner.harness.apply_config(partner.text)
        assert (await partner.post(secured(signer="NEXT"), as2_from="NEXT"))[0] == 403
        assert (await partner.send(secured())).is_processed


async def test_a_late_receipt_follows_the_response_also_from_a_further_worker_that_starts_again(monkeypatch):
    monkeypatch.setattr(source_runner, "is_spare_worker", lambda worker, spec: True)
    async with as2_partner() as partner:
        status, response = await partner.post(secured(), receipt_delivery_option=partner.url)
        assert (status, response.body) == (200, b"")
        await partner.harness.apply_config(partner.text.replace('us = "MILL"', 'us = "MILL"\nlegacy = true'))

        async def has_come():
            await partner.harness.advance(1)
            return partner.requests

        await until(has_come)
        assert mdn.read_report(partner.requests[0][1].document).is_processed


def _openssl(folder, content, *words):
    for name, text in key_files().items():
        (folder / name.replace("/", "-")).write_bytes(text)
    done = subprocess.run(
        ["openssl", "cms", "-binary", *words], cwd=folder, input=content, capture_output=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.slow
def test_the_forms_of_openssl_are_read_or_refused_by_name(tmp_path):
    sign = ["-sign", "-signer", "secrets-as2"]
    encrypt = ["-encrypt", "-recip", "certificates-bolt.pem"]
    content = document(ORDER + b"\r").to_bytes()
    usual = _openssl(tmp_path, content, *sign)
    read = [
        usual,
        _openssl(tmp_path, content, *sign, "-keyopt", "rsa_padding_mode:pss"),
        _openssl(tmp_path, content, *sign, "-noattr", "-md", "sha384"),
        _openssl(tmp_path, usual, *encrypt, "-aes192", "-stream"),
        _openssl(
            tmp_path, usual, *encrypt, "-aes128", "-keyopt", "rsa_padding_mode:oaep", "-keyopt", "rsa_oaep_md:sha256"
        ),
    ]
    refused = {
        "AES-GCM": _openssl(tmp_path, usual, *encrypt, "-aes-256-gcm"),
        "opaque signatures": _openssl(tmp_path, content, *sign, "-nodetach"),
        "SHA-1, which needs legacy": _openssl(tmp_path, content, *sign, "-md", "sha1"),
        "3DES, which needs legacy": _openssl(tmp_path, usual, *encrypt, "-des3"),
    }
    keys = layers.Keyring(keyring().ours, keyring().theirs)
    assert {layers.open_layers(Entity.parse(raw), keys, 10**6).document.body for raw in read} == {ORDER + b"\r"}
    for name, raw in refused.items():
        with pytest.raises(Unreadable, match=name):
            layers.open_layers(Entity.parse(raw), keys, 10**6)


def test_a_damaged_message_is_unreadable_or_has_the_signed_document():
    chance = random.Random(5)
    keys = keyring("MILL", "BOLT")
    outcomes = set()
    for entity in (secured(), layers.compress(signed(document())), signed(document())):
        for _ in range(60):
            try:
                outcomes.add(
                    layers.open_layers(_changed(entity, chance.randrange(len(entity.body))), keys, 10**6).document.body
                )
            except Unreadable:
                outcomes.add(None)
    assert outcomes == {None, ORDER}


def test_a_structure_of_very_many_values_is_refused_before_it_is_parsed():
    with pytest.raises(Unreadable, match="too many values"):
        ber.check_size(b"\x24\x80" + b"\x04\x01x" * 100_000)
