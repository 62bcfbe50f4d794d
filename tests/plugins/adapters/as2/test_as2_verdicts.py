"""The target `as2` with receipts that refuse every document, or that call a document a duplicate."""

import re
from functools import partial

import pytest
from esb_plugins.adapters.as2 import mdn
from esb_plugins.adapters.as2.mime import Entity
from support.as2_partner import as2_partner, receipt

from esb.admin.monitoring.health import list_problems

WRONG_SIGNATURE = "processed/Error:integrity-check-failed"
DUPLICATE = "processed/Warning: duplicate-document"
LONG_WORDS = b"The message has come. " * 12 + b"Its sender is not authentic."
LATE = 'mdn = "async"'

refusal = partial(receipt, disposition=WRONG_SIGNATURE, edit=lambda text: text.replace(b"Some words.", LONG_WORDS))
duplicate = partial(receipt, disposition=DUPLICATE, edit=lambda text: re.sub(rb"Received-Content-MIC.*\n", b"", text))


def no_receipt(request, opened):
    return None


async def states(partner, uids):
    return [(await partner.delivery(uid)).state for uid in uids]


@pytest.mark.parametrize(
    ("disposition", "key"),
    [
        (WRONG_SIGNATURE, "certificate"),
        ("processed/error: authentication-failed", "certificate"),
        ("processed/error: decryption-failed", "certificate"),
        ("processed/Error: unknown-trading-partner", "us and them"),
        ("processed/error: unknown-trading-relationship", "us and them"),
        ("failed/failure: sender-equals-receiver", "us and them"),
        ("processed/error: insufficient-message-security", "encrypt"),
        ("processed/error: decompression-failed", "compress"),
        ("processed/Error:decompresion-failed", "compress"),
        ("failed/Failure: unsupported MIC-algorithms", "SHA-256"),
        ("processed/error: unexpected-processing-error", ""),
        ("processed/warning: authentication-failed, processing continued", ""),
    ],
)
def test_only_a_refusal_of_every_document_names_a_setting(disposition, key):
    advice = mdn.Mdn("1@esb", disposition, "", b"", "").advice
    assert (key in advice, bool(advice)) == (True, bool(key))


@pytest.mark.parametrize("words", ["duplicate-filename", "filename-duplicate", "the file name is a duplicate"])
def test_a_name_that_another_document_had_proves_no_delivery(words):
    assert mdn.Mdn("1@esb", f"processed/error: {words}", "", b"", "").refuses(is_repeat=True)


async def test_deliveries_wait_while_the_partner_refuses_our_signature_and_go_on_after_the_repair():
    async with as2_partner() as partner:
        partner.respond = refusal
        uids = [await partner.deliver() for _ in range(5)]
        assert await states(partner, uids) == ["due"] * 5
        [problem] = await list_problems(partner.control)
        assert "integrity-check-failed. Give the partner the certificate" in problem["reason"]
        partner.respond = receipt
        await partner.harness.advance(3600)
        assert await states(partner, uids) == ["delivered"] * 5


async def test_a_refusal_of_every_document_counts_also_with_an_error_status():
    async with as2_partner() as partner:
        partner.status = 400
        partner.respond = partial(receipt, disposition="processed/Error: unknown-trading-partner", signer="")
        assert await states(partner, [await partner.deliver()]) == ["due"]
        partner.respond = lambda request, opened: Entity({"Content-Type": "text/plain"}, b"decryption-failed")
        assert await states(partner, [await partner.deliver()]) == ["dead"]


async def test_after_a_late_refusal_of_every_document_the_next_deliveries_wait_for_the_repair():
    async with as2_partner(LATE) as partner:
        partner.respond = lambda request, opened: (
            None if "receipt-delivery-option" in request else verdict(request, opened)
        )
        verdict = refusal
        await partner.deliver()
        await partner.post(refusal(*partner.requests[0]), disposition_notification_to=None)
        [(_, reason)] = await partner.waits()
        assert "Give the partner the certificate" in reason
        assert LONG_WORDS.decode() in reason
        uids = [await partner.deliver() for _ in range(4)]
        assert await states(partner, uids) == ["due"] * 4
        verdict = receipt
        await partner.harness.advance(3600)
        assert await states(partner, uids) == ["delivered"] * 4
        late = [request for request in partner.requests[1:] if "receipt-delivery-option" in request[0]]
        for request in late:
            await partner.post(receipt(*request), disposition_notification_to=None)
        assert await partner.waits() == [("refused", reason)]
        await partner.deliver()
        assert "receipt-delivery-option" in partner.requests[-1][0]


REPEATS = {
    "a lost receipt": (no_receipt, duplicate, "delivered"),
    "a bad gateway": (lambda request, opened: 502, duplicate, "delivered"),
    "a bad gateway of Cloudflare": (lambda request, opened: 520, duplicate, "delivered"),
    "as an error": (no_receipt, partial(duplicate, disposition="processed/error: duplicate-document"), "delivered"),
    "a first attempt": (duplicate, duplicate, "dead"),
    "after a refusal, django-pyas2 8": (refusal, duplicate, "dead"),
    "no signature": (no_receipt, partial(duplicate, signer=""), "parked"),
    "a wrong signer": (no_receipt, partial(duplicate, signer="NEXT"), "parked"),
    "a wrong MIC": (no_receipt, partial(duplicate, edit=lambda text: text.replace(b"MIC: ", b"MIC: AAAA")), "parked"),
    "only the name": (no_receipt, partial(duplicate, disposition="processed/error: duplicate-filename"), "dead"),
}


@pytest.mark.parametrize("name", REPEATS)
@pytest.mark.soak(ci_step=3)
async def test_a_duplicate_is_delivered_only_if_the_partner_signs_it_and_may_have_an_earlier_attempt(name):
    first, second, state = REPEATS[name]
    async with as2_partner() as partner:
        partner.respond = first
        uid = await partner.deliver()
        partner.respond = second
        await partner.harness.advance(5)
        assert await states(partner, [uid]) == [state]


@pytest.mark.parametrize(("status", "waits"), [(504, []), (200, ["refused"])], ids=["a repeat", "a first attempt"])
async def test_a_late_duplicate_ends_only_the_wait_for_a_repeat(status, waits):
    async with as2_partner(LATE) as partner:
        partner.respond = lambda request, opened: status
        await partner.deliver()
        partner.respond = no_receipt
        await partner.harness.advance(5)
        await partner.post(duplicate(*partner.requests[-1]), disposition_notification_to=None)
        assert [state for state, _ in await partner.waits()] == waits
