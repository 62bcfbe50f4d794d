"""Evidence shows no hidden value, and is erased with its message."""

import io
import zipfile

import pytest
from aiohttp.test_utils import TestClient, TestServer
from support.as2_partner import ORDER, as2_partner, receipt, secured
from support.waiting import until

from esb.admin.api.http_api import AdminApi
from esb.admin.monitoring.metrics import Metrics
from esb.admin.request_parsing import BadRequest
from esb.engine.store.evidence import Evidence, keep_evidence
from esb.features.counters.acknowledgements import list_acknowledgements
from esb.features.erasure.erasures import describe_sources
from esb.features.erasure.store.family import FamilySearch
from esb.features.erasure.store.subject import Subject
from esb.features.evidence.endpoints import read_evidence


async def test_evidence_needs_unmask_where_fields_are_hidden():
    async with as2_partner(head='bus.hide = ["iban"]\n') as partner:
        await partner.send(secured(b'{"iban": "DE02"}'))
        [uid] = [row.uid for row in await partner.stored() if row.made == "source"]
        with pytest.raises(BadRequest, match="Give a reason"):
            await partner.evidence(uid)
        assert b"DE02" in (await partner.evidence(uid, unmask="a dispute"))[0][1]


@pytest.mark.slow
async def test_the_page_of_a_message_with_evidence_downloads_it_for_a_reason():
    async with as2_partner(head='bus.hide = ["iban"]\n') as partner:
        await partner.send(secured(b'{"iban": "DE02"}'))
        [uid] = [row.uid for row in await partner.stored() if row.made == "source"]
        plain = await partner.harness.send("from_bolt", "{}")
        async with TestClient(TestServer(AdminApi(partner.harness.bus, Metrics()).build_application())) as client:
            for message, is_offered in ((uid, True), (plain.id, False)):
                page = await client.get(f"/ui/messages/{message}", raise_for_status=True)
                assert ("Download the evidence" in await page.text()) == is_offered
            address = f"/ui/messages/{uid}/evidence"
            assert (await client.post(address, data={"reason": ""})).status == 400
            response = await client.post(address, data={"reason": "a dispute"}, raise_for_status=True)
            archive = zipfile.ZipFile(io.BytesIO(await response.read()))
        pieces = await partner.evidence(uid, unmask="a dispute")
        assert [archive.read(name) for name in archive.namelist()] == [content for _, content in pieces]


async def test_an_erasure_finds_the_evidence_that_stands_alone_in_another_store():
    async with as2_partner() as partner:
        store = partner.harness.bus.store
        piece = Evidence(message_id="elsewhere", route="to_bolt", name="message", content=ORDER, subject=ORDER)
        await keep_evidence(store, piece)
        sources = describe_sources(partner.harness.bus.config, store.bodies)

        def follow(db):
            search = FamilySearch(db, sources, Subject("customer", "4711"))
            search.follow("own-evidence:elsewhere")
            return search.finish()

        assert [member.made for member in (await store.query(follow)).own.values()] == ["tap"]
        assert sources.has_evidence


async def test_each_message_of_a_batch_leads_to_its_evidence_and_its_wait():
    async with as2_partner('mdn = "async"') as partner:
        batch = 'batch = { count = 2, wait = "1m", as = "lines" }'
        await partner.harness.apply_config(partner.text.replace('retry = "quick"', batch))
        partner.respond = lambda request, opened: None
        uids = [await partner.deliver(body) for body in (b"one", b"two")]
        await until(lambda: partner.requests)
        assert (await list_acknowledgements(partner.control, {}))["acks"][0]["messages"] == uids
        await partner.post(receipt(*partner.requests[0]), disposition_notification_to=None)
        [piece] = (await read_evidence(partner.control, {"id": uids[1]}))["files"]
        assert [name[:7] for name, _ in await partner.evidence(piece["batch"])] == ["message", "receipt"]
        store = partner.harness.bus.store
        sources = describe_sources(partner.harness.bus.config, store.bodies)

        def follow(db):
            search = FamilySearch(db, sources, Subject("customer", "4711"))
            search.follow(f"own-evidence:{uids[0]}")
            return search.finish()

        assert [member.uid for member in (await store.query(follow)).shared.values()] == [piece["id"]]
