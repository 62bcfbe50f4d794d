"""The source and the target `as2` with a real OpenAS2, in both directions, and with kills of either side."""

import asyncio
import random
import subprocess
from contextlib import asynccontextmanager

import aiohttp
import pytest
from aiohttp import web
from support.as2_bus import As2Bus, partner_text
from support.bus_process import typed
from support.ports import free_port
from support.waiting import until

MIXED_ENDS = b"ISA*00~\nGS*PO~\r\nST*850~\rSE*1~\n"
LARGE = random.Random(1).randbytes(300_000)
SHA_1 = "signed-receipt-protocol=optional, pkcs7-signature; signed-receipt-micalg=optional, sha1"
SHA_512 = "signed-receipt-protocol=optional, pkcs7-signature; signed-receipt-micalg=optional, sha-512"


@pytest.fixture
def bus(tmp_path):
    return As2Bus(tmp_path / "bus")


async def test_each_form_that_openas2_sends_arrives_unchanged_and_gets_a_receipt_that_it_accepts(openas2, bus):
    forms = {
        "USUAL": ({}, ""),
        "TEXT": ({"content_transfer_encoding": "8bit"}, ""),
        "BASE": ({"content_transfer_encoding": "base64"}, ""),
        "BEFORE": ({"compression_type": "ZLIB", "compression_mode": "compress-before-signing"}, ""),
        "AFTER": ({"compression_type": "ZLIB", "compression_mode": "compress-after-signing"}, ""),
        "PLAIN": ({"encrypt": ""}, "encrypt = false"),
        "LEGACY": ({"sign": "sha1", "encrypt": "3des", "as2_mdn_options": SHA_1}, "legacy = true"),
        "STRONG": ({"sign": "sha512", "encrypt": "aes192", "as2_mdn_options": SHA_512}, ""),
        "LATE": ({"as2_receipt_option": openas2.receipt_url}, ""),
        "SIGNS": ({"sign": "sha512"}, ""),  # these two sign with one digest, and ask for another
        "ASKS": ({"as2_mdn_options": SHA_512}, ""),
    }
    openas2.configure(bus.url, {name: attributes for name, (attributes, _) in forms.items()})
    bus.configure(*(partner_text(name, openas2.url, lines) for name, (_, lines) in forms.items()))
    documents = {name: [name.encode() + MIXED_ENDS] for name in forms}
    documents["USUAL"].append(LARGE)
    async with bus.running(bus.port):
        for name, contents in documents.items():
            for number, content in enumerate(contents):
                openas2.send(name, f"order{number}.edi", content)
        await asyncio.to_thread(openas2.start)
        await until(lambda: len(openas2.files("sent") + openas2.files("failed")) == len(forms) + 1)
        assert not openas2.files("failed"), openas2.log
        await until(lambda: all(bus.received(name) == sorted(documents[name]) for name in forms))


async def test_openas2_takes_each_form_of_the_target_and_the_evidence_verifies(openas2, bus):
    forms = {"USUAL": "", "PACKED": "compress = true", "PLAIN": "encrypt = false", "LATE": 'mdn = "async"'}
    openas2.configure(bus.url, {name: {} for name in (*forms, "STALE")})
    texts = [partner_text(name, openas2.url, lines) for name, lines in forms.items()]
    texts[0] = texts[0].replace("retry =", 'name = "Möbel {message.id}.edi"\nretry =')
    bus.configure(*texts, partner_text("STALE", openas2.url, key='"secret:old"'))
    await asyncio.to_thread(openas2.start)
    async with bus.running(bus.port):
        uids = {name: await bus.send(name, MIXED_ENDS) for name in forms}
        large = await bus.send("USUAL", LARGE)
        await until(lambda: bus.is_delivered(large, *uids.values()))
        assert {name: openas2.files(f"inbox/{name}") for name in forms} == {
            name: sorted([MIXED_ENDS, LARGE]) if name == "USUAL" else [MIXED_ENDS] for name in forms
        }

        async def has_no_wait():
            return not await bus.open_waits()

        await until(has_no_wait)
        for name in ("USUAL", "LATE"):
            await until(lambda name=name: _has_evidence(bus, uids[name], name))
            [message, receipt] = sorted((bus.folder / name).iterdir())
            assert _verified(message, bus.folder / "certificates/mill.pem").endswith(MIXED_ENDS)
            assert b"; processed" in _verified(receipt, bus.folder / "certificates/bolt.pem")

        refused = await bus.send("STALE", MIXED_ENDS)

        async def shows_whole_reason():
            return "originator of the message failed." in (await typed(bus.folder, "trace", refused))[1]

        await until(shows_whole_reason)
        assert (await bus.delivery_of(refused))["state"] == "due"
        assert await bus.balanced()


async def _has_evidence(bus, uid, folder):
    code, output = await typed(bus.folder, "evidence", uid, folder)
    assert code == 0, output
    return len(output.splitlines()) == 2


def _verified(file, certificate):
    """Returns the signed bytes of a file of evidence, if OpenSSL finds the signature of this certificate."""
    command = ["openssl", "cms", "-verify", "-binary", "-crlfeol", "-in", file, "-certfile", certificate]
    command += ["-nointern", "-noverify"]
    done = subprocess.run(command, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


class Relay:
    """Passes requests on. At the next one `fault` runs at its `stage`, and the sender gets no response."""

    def __init__(self, url):
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}/as2"
        self.message_ids = []
        self.stage = ""
        self.fault = None
        self._url = url

    async def _handle(self, request):
        body = await request.content.read()
        self.message_ids.append(request.headers["Message-ID"])
        stage, self.stage = self.stage, ""
        response = web.Response(status=503)
        if stage != "before":
            headers = {name: text for name, text in request.headers.items() if name != "Transfer-Encoding"}
            try:
                async with aiohttp.request("POST", self._url, data=body, headers=headers) as answer:
                    kept = {name: text for name, text in answer.headers.items() if name != "Transfer-Encoding"}
                    response = web.Response(status=answer.status, body=await answer.read(), headers=kept)
            except aiohttp.ClientError:
                pass
        if stage:
            await self.fault()
            if request.transport is not None:
                request.transport.abort()
        return response

    @asynccontextmanager
    async def serving(self):
        runner = web.ServerRunner(web.Server(self._handle, access_log=None), shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", self.port).start()
        try:
            yield
        finally:
            await runner.cleanup()

    def kill_at(self, stage, side):
        """Returns an event that is set when the side runs again."""
        restarted = asyncio.Event()

        async def restart():
            side.kill()
            await asyncio.to_thread(side.start)
            if isinstance(side, As2Bus):
                await side.ready(side.port)
            restarted.set()

        self.message_ids.clear()
        self.stage, self.fault = stage, restart
        return restarted


STAGES = ("before", "after")
MODES = ["sync", pytest.param("async", marks=pytest.mark.soak)]


@pytest.mark.parametrize("mode", MODES)
async def test_a_kill_of_either_side_loses_no_sent_document_and_its_repeat_has_the_same_id(openas2, bus, mode):
    relay = Relay(openas2.url)
    openas2.configure(bus.url, {"BOLT": {}})
    bus.configure(partner_text("BOLT", relay.url, f'mdn = "{mode}"'))
    await asyncio.to_thread(openas2.start)
    async with bus.running(bus.port), relay.serving():
        for side, stage in [(side, stage) for side in (bus, openas2) for stage in STAGES]:
            document = f"{type(side).__name__} {stage}".encode()
            restarted = relay.kill_at(stage, side)
            uid = await bus.send("BOLT", document)
            await until(restarted.is_set)
            await until(lambda uid=uid: bus.is_delivered(uid))
            assert document in openas2.files("inbox/BOLT")
            assert len(relay.message_ids) > 1
            assert len(set(relay.message_ids)) == 1
        assert await bus.balanced()


async def test_a_kill_of_either_side_neither_loses_nor_doubles_a_received_document(openas2, bus):
    relay = Relay(bus.url)
    openas2.configure(relay.url, {"BOLT": {}})
    bus.configure(partner_text("BOLT", openas2.url))
    await asyncio.to_thread(openas2.start)
    async with bus.running(bus.port), relay.serving():
        for number, stage in enumerate(STAGES, 1):
            restarted = relay.kill_at(stage, bus)
            openas2.send("BOLT", f"{stage}.edi", stage.encode())
            await until(restarted.is_set)
            await asyncio.to_thread(openas2.resend)
            await until(lambda number=number: len(openas2.files("sent")) == number)
            assert len(relay.message_ids) > 1
            assert len(set(relay.message_ids)) == 1
        restarted = relay.kill_at("after", openas2)
        openas2.send("BOLT", "last.edi", b"last")
        await until(restarted.is_set)
        # After its own kill OpenAS2 may send the file again under a new Message-ID, which makes it another document.
        await until(lambda: bus.received("BOLT") == [b"after", b"before", *[b"last"] * len(set(relay.message_ids))])
        assert await bus.balanced()


async def test_a_late_receipt_outlasts_a_kill_of_the_bus(openas2, bus):
    relay = Relay(openas2.receipt_url)
    openas2.configure(bus.url, {"BOLT": {"as2_receipt_option": relay.url}})
    bus.configure(partner_text("BOLT", openas2.url))
    await asyncio.to_thread(openas2.start)
    async with bus.running(bus.port), relay.serving():
        relay.kill_at("before", bus)
        openas2.send("BOLT", "order.edi", b"order")
        await until(lambda: openas2.files("sent") == [b"order"])
        await until(lambda: bus.received("BOLT") == [b"order"] and not list(bus.folder.glob("var/**/*.receipt")))
