"""What the status shows of an AS2 partner."""

import pytest
from esb_plugins.adapters.as2 import mdn
from support.as2_bus import certificate_of
from support.as2_partner import as2_partner, document, receipt, secured, signed

from esb.admin.changes.target_probe import probe_login
from esb.admin.monitoring.health import list_information, list_problems, read_readiness
from esb.admin.store import message_queries
from esb.admin.store.route_figures import AcceptedCounter
from esb.engine.store.outbox.accounting import check_accounting_now

PARTNERS_ADDRESS = "93.184.216.34"
"""It is only named in a header, as a proxy would do."""


async def reasons(partner):
    return {item["component"]: item["reason"] for item in await list_problems(partner.control)}


async def notes(partner):
    return {item["component"]: item["reason"] for item in await list_information(partner.control)}


async def test_a_refusal_in_the_name_of_a_partner_is_shown_until_its_next_document_and_is_no_problem():
    async with as2_partner(others=["NEXT"]) as partner:
        await partner.send(secured())
        await partner.post(secured(), as2_from="STRANGER")
        assert await notes(partner) == {}
        for words, message, headers in [
            ("A324 an AS2 message is refused: the signature", secured(signer="NEXT"), {}),
            ("it is not signed", document(), {}),
            ('them = "MILL" and us = "BOLT"', secured(), {"as2_from": "MILL", "as2_to": "BOLT"}),
            ('them = "bolt"', secured(), {"as2_from": "bolt"}),
            ("needs a Message-ID", secured(), {"message_id": None}),
        ]:
            await partner.post(message, **headers)
            [(component, reason)] = (await notes(partner)).items()
            assert (component, words in reason) == ("route.from_bolt", True)
            assert await reasons(partner) == {}
        assert len(await partner.received()) == 1
        assert (await read_readiness(partner.control, {}))["state"] == "ready"
        await partner.harness.advance(1)
        assert (await partner.send(secured())).is_processed
        assert await notes(partner) == {}


async def test_another_certificate_is_a_problem_only_from_the_address_of_the_partners_last_document():
    async with as2_partner() as partner:
        await partner.send(secured(), x_forwarded_for=PARTNERS_ADDRESS)
        await partner.post(secured(signer="NEXT"), x_forwarded_for=f"{PARTNERS_ADDRESS}, 93.184.216.35")
        assert await reasons(partner) == {}
        await partner.post(secured(signer="NEXT"), x_forwarded_for=PARTNERS_ADDRESS)
        await partner.post(document())
        assert "the signature" in (await reasons(partner))["route.from_bolt"]
        await partner.harness.advance(1)
        await partner.send(secured())
        assert await reasons(partner) == {}


async def test_a_refused_document_with_the_partners_signature_is_a_problem():
    async with as2_partner() as partner:
        await partner.post(signed(document()))
        assert "not encrypted" in (await reasons(partner))["route.from_bolt"]


BAD_RECEIPTS = {
    "unexpected-processing-error": {"disposition": mdn.NOT_PROCESSED},
    "lacks the MIC": {"edit": lambda text: text.replace(b"MIC: ", b"MIC: AAAA")},
    "the signature": {"signer": "NEXT"},
    "it is not signed": {"signer": ""},
    "no message that waits": {"edit": lambda text: text.replace(b"Message-ID: <", b"Message-ID: <x")},
}


@pytest.mark.parametrize("is_known", [False, True], ids=["unknown address", "known address"])
@pytest.mark.parametrize("words", BAD_RECEIPTS)
@pytest.mark.soak(ci_step=3)
async def test_each_bad_late_receipt_is_in_the_status_at_once(words, is_known):
    async with as2_partner('mdn = "async"') as partner:
        partner.respond = lambda request, opened: None
        if is_known:
            await partner.send(secured(), x_forwarded_for=PARTNERS_ADDRESS)
        await partner.deliver()
        bad = receipt(*partner.requests[0], **BAD_RECEIPTS[words])
        await partner.post(bad, disposition_notification_to=None, x_forwarded_for=PARTNERS_ADDRESS)
        refuses_document = words in ("unexpected-processing-error", "lacks the MIC")
        shown = await reasons(partner) if is_known or refuses_document else await notes(partner)
        assert [words in reason for reason in shown.values()] == [True]


async def test_the_probe_of_an_approval_refuses_our_own_certificate_as_the_partners():
    async with as2_partner() as partner:
        bus = partner.harness.bus
        assert (await probe_login(bus.config.targets["bolt"], "target.bolt", bus.services)).verdict == "unproven"
        (bus.config.folder / "certificates/bolt.pem").write_bytes(certificate_of("MILL"))
        answer = await probe_login(bus.config.targets["bolt"], "target.bolt", bus.services)
    assert (answer.verdict, "certificate is our own" in answer.text) == ("fails", True)


async def test_evidence_is_not_counted_as_messages():
    async with as2_partner() as partner:
        await partner.send(secured())
        await partner.deliver()
        store = partner.harness.bus.store
        assert len(await partner.stored()) == 6
        assert [route.closed for route in await store.query(message_queries.routes)] == [{"done": 1}] * 2
        assert await store.query(AcceptedCounter().count, 0) == {"from_bolt": 1, "to_bolt": 1}
        assert (await store.query(check_accounting_now)).balanced
