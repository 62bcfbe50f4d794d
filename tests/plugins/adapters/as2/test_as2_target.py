"""The target `as2`: only a verified receipt with the right MIC is a delivery."""

import re
from functools import partial
from hashlib import sha256

import pytest
from click.testing import CliRunner
from esb_plugins.adapters.as2 import mdn
from msgspec.structs import replace
from support.as2_bus import HEAD, As2Bus, key_files, partner_text
from support.as2_partner import ORDER, as2_partner, receipt
from support.ports import free_port
from support.waiting import until

from esb.cli import esb
from esb.testing.harness import open_harness


def _edited(pattern, replacement):
    return partial(receipt, edit=lambda text: re.sub(pattern, replacement, text))


def _with_sha512(request, opened):
    return receipt(request, replace(opened, signed=replace(opened.signed, digest="sha512")))


RESPONSES = {
    "processed": (receipt, "delivered"),
    "a duplicate": (partial(receipt, disposition="processed/Warning: duplicate-document"), "delivered"),
    "another digest, phax/as2-server 9": (_with_sha512, "delivered"),
    "another spelling, phax/phase2 75": (_edited(b"sha-256", b"SHA256"), "delivered"),
    "no recipient, django-pyas2 52": (_edited(rb"(Original|Final)-Recipient.*\n", b""), "delivered"),
    "a wrong MIC, phax/phase2 59": (_edited(rb"MIC: ....", b"MIC: AAAA"), "parked"),
    "no MIC": (_edited(rb"Received-Content-MIC.*\n", b""), "parked"),
    "a wrong signer": (partial(receipt, signer="NEXT"), "parked"),
    "no signature": (partial(receipt, signer=""), "parked"),
    "an error": (partial(receipt, disposition=mdn.NOT_PROCESSED), "dead"),
    "a failure": (partial(receipt, disposition="failed/Failure: unsupported format"), "dead"),
    "wrong keys": (partial(receipt, disposition=mdn.NOT_AUTHENTIC, signer=""), "due"),
    "a new key of the partner": (
        partial(receipt, disposition="processed/error: decryption-failed", signer="NEXT"),
        "due",
    ),
    "another message": (_edited(rb"Message-ID: <", b"Message-ID: <x"), "due"),
    "no receipt": (lambda request, opened: None, "due"),
}


@pytest.mark.parametrize("name", RESPONSES)
@pytest.mark.soak(ci_step=3)
async def test_the_receipt_decides_the_outcome(name):
    async with as2_partner() as partner:
        partner.respond, state = RESPONSES[name]
        uid = await partner.deliver()
        assert (await partner.delivery(uid)).state == state
    [(_, opened)] = partner.requests
    assert (opened.document.body, opened.document.transfer_encoding, opened.was_encrypted) == (ORDER, "binary", True)


async def test_a_lost_receipt_sends_the_same_bytes_with_the_same_id_and_keeps_one_evidence():
    async with as2_partner("compress = true") as partner:
        partner.respond = lambda request, opened: None
        uid = await partner.deliver()
        partner.respond = receipt
        await partner.harness.advance(5)
        assert (await partner.delivery(uid)).state == "delivered"
        assert [name for name, _ in await partner.evidence(uid)] == [f"message-{uid}.bolt", f"receipt-{uid}.bolt"]
        await partner.deliver()
    first, second, other = [(headers["message-id"], opened.signed.content) for headers, opened in partner.requests]
    assert first == second
    assert other[0] != first[0]
    assert partner.requests[0][1].document.file_name == f"{uid}.bolt"


async def test_a_document_keeps_the_name_of_its_file_unless_the_target_has_a_name():
    async with as2_partner() as partner:

        async def send(name):
            accepted = await partner.harness.send("to_bolt", ORDER, headers={"x-file-name": name})
            await partner.harness.settled()
            return accepted.id

        for name in ("INVOIC_17.edi", 'a;b "c".edi', "Möbel 1.edi"):
            await send(name)
            assert partner.requests[-1][1].document.file_name == name
        uid = await send("../in/a.edi")
        assert partner.requests[-1][1].document.file_name == f"{uid}.bolt"
        named = """name = 'INVOIC_{header["x-file-name"]}.edi'"""
        await partner.harness.apply_config(partner.text.replace('retry = "quick"', named))
        await send("18")
        assert partner.requests[-1][1].document.file_name == "INVOIC_18.edi"
        assert (await partner.delivery(await send("x" * 255))).state == "dead"


DERIVED = """
[route.rows]
from = { http = "POST /rows" }
do = [{ read = "csv" }, { split = "rows" }, { write = "json" }]
to = ["bolt"]
[route.rows_onward]
from = { http = "POST /onward" }
do = [{ read = "csv" }, { split = "rows" }, { write = "json" }]
to = ["route:last"]
[route.converted]
from = { http = "POST /converted" }
do = [{ read = "csv" }, { write = "json" }]
to = ["bolt"]
[route.unchanged]
from = { http = "POST /unchanged" }
to = ["route:last"]
[route.last]
from = { route = true }
to = ["bolt"]
"""


async def test_only_one_document_has_the_name_of_a_file():
    table = b"sku,qty\nA,1\nB,2\n"
    headers = {"x-file-name": "a.csv", "x-file-sha256": sha256(table).hexdigest()}
    async with as2_partner(head=DERIVED) as partner:

        async def send(route):
            partner.requests.clear()
            await partner.harness.send(route, table, headers=headers)
            await partner.harness.settled()
            return {opened.document.file_name for _, opened in partner.requests}

        assert await send("converted") == await send("unchanged") == {"a.csv"}
        assert len(await send("rows") - {"a.csv"}) == 2
        assert len(await send("rows_onward") - {"a.csv"}) == 2


async def test_a_target_that_is_not_safe_to_repeat_parks_after_a_lost_receipt():
    async with as2_partner() as partner:
        await partner.harness.apply_config(partner.text.replace('retry = "quick"', "safe_to_repeat = false"))
        partner.respond = lambda request, opened: None
        assert (await partner.delivery(await partner.deliver())).state == "parked"


@pytest.mark.parametrize("signer", ["BOLT", ""])
async def test_a_refusal_in_the_response_counts_also_when_a_late_receipt_was_asked_for(signer):
    async with as2_partner('mdn = "async"') as partner:
        partner.respond = partial(receipt, disposition=mdn.NOT_PROCESSED, signer=signer)
        assert (await partner.delivery(await partner.deliver())).state == "dead"
        assert await partner.waits() == []


LATE = {
    "processed": (receipt, 200, []),
    "another digest": (_with_sha512, 200, []),
    "a wrong MIC": (_edited(rb"MIC: ....", b"MIC: AAAA"), 200, ["refused"]),
    "an error": (partial(receipt, disposition=mdn.NOT_PROCESSED), 200, ["refused"]),
    "a wrong signer": (partial(receipt, signer="NEXT"), 403, ["waiting"]),
    "another message": (_edited(rb"Message-ID: <", b"Message-ID: <x"), 400, ["waiting"]),
}


@pytest.mark.parametrize("name", LATE)
@pytest.mark.soak(ci_step=5)
async def test_only_the_right_late_receipt_ends_the_wait(name):
    make_receipt, status, states = LATE[name]
    async with as2_partner('mdn = "async"') as partner:
        partner.respond = lambda request, opened: None
        await partner.deliver()
        [(headers, opened)] = partner.requests
        assert headers["receipt-delivery-option"] == f"http://127.0.0.1:{partner.bus_port}/as2"
        for _ in range(2):
            assert (await partner.post(make_receipt(headers, opened), disposition_notification_to=None))[0] == status
        assert [state for state, _ in await partner.waits()] == states
        assert await partner.received() == []


async def test_a_late_receipt_that_never_comes_is_overdue_and_a_refused_request_waits_for_none():
    """abhishek-ram/django-pyas2 46"""
    async with as2_partner('mdn = "https://edi.mill.example/as2"\nacknowledged_within = "10m"') as partner:
        for status in (400, 200):
            partner.respond = lambda request, opened, status=status: status
            await partner.deliver(b"no EDI")
        await partner.harness.advance(601)
        assert await partner.waits() == [("overdue", "")]


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ('http = "127.0.0.1', 'http = "0.0.0.0', "write the URL at which the partner reaches you"),
        ('from = { connection = "bolt" }', 'from = { memory = "x" }', "no source as2 takes the receipts of BOLT"),
        ("certificates/bolt.pem", "certificates/none.pem", "cannot be read"),
        ("certificates/bolt.pem", "certificates/mill.pem", "ask BOLT for its own"),
        ("certificates/bolt.pem", "MIIDazCC", "is no certificate"),
        ("certificates/bolt.pem", "certificates/bolt.p7b", "openssl pkcs7"),
        ('key = "secret:as2"', 'key = "secrets/as2"', "the key must be a secret"),
        ('key = "secret:as2"', 'key = "secret:none"', "none"),
        ('retry = "quick"', 'name = "in/{message.id}.edi"', "cannot have a folder"),
    ],
)
def test_the_check_names_a_setting_that_cannot_work(tmp_path, old, new, words):
    bus = As2Bus(tmp_path)
    bus.configure(partner_text("BOLT", "http://as2.bolt.example/as2", 'mdn = "async"'))
    check = partial(CliRunner().invoke, esb, ["check", "-f", str(bus.table)])
    right = check()
    assert right.exit_code == 0, right.output
    bus.table.write_text(bus.table.read_text().replace(old, new))
    wrong = check()
    assert wrong.exit_code != 0
    assert words in wrong.output


def test_the_check_needs_no_key(tmp_path):
    bus = As2Bus(tmp_path)
    bus.configure(partner_text("BOLT", "http://as2.bolt.example/as2"))
    (tmp_path / "secrets/as2").unlink()
    assert CliRunner().invoke(esb, ["check", "-f", str(bus.table)]).exit_code == 0


async def test_a_key_in_a_pfx_file_is_reported_with_its_cure_and_without_a_traceback(caplog):
    text = HEAD.format(port=free_port()) + partner_text("BOLT", f"http://127.0.0.1:{free_port()}/as2")
    async with open_harness(text, files=key_files() | {"secrets/as2": b"0\x82"}, real=("bolt",)):
        await until(lambda: "openssl pkcs12" in caplog.text)
    assert "error in its code" not in caplog.text
