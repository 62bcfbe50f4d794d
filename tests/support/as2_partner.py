"""A bus in the test's process, and an AS2 partner whose messages and receipts a test can vary."""

import gzip
import time
from base64 import b64decode
from contextlib import asynccontextmanager
from itertools import count

from aiohttp import web
from esb_plugins.adapters.as2 import layers, mdn
from esb_plugins.adapters.as2.keyring import Keyring
from esb_plugins.adapters.as2.mime import Entity
from esb_plugins.adapters.as2.peers import make_identity
from esb_plugins.adapters.http.serving.request import lowercase_headers
from support.as2_bus import HEAD, key_files, partner_text
from support.http_peer import ask
from support.ports import free_port
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.store import message_queries
from esb.clock import VirtualClock
from esb.engine.store.journeys import read_journey
from esb.features.counters.acknowledgements import list_acknowledgements
from esb.features.evidence.endpoints import read_evidence
from esb.testing.harness import open_harness

ORDER = b"ISA*00~\nGS*PO~\n"
SIGNED_RECEIPT = "signed-receipt-protocol=optional, pkcs7-signature; signed-receipt-micalg=optional, sha-256"


def keyring(own="BOLT", other="MILL"):
    return Keyring([make_identity(own)], [make_identity(other).certificate], is_legacy=True)


def document(body=ORDER, encoding="binary"):
    headers = {
        "Content-Type": "application/EDI-X12",
        "Content-Disposition": 'attachment; filename="C:\\\\out\\\\po.edi"',
    }
    return Entity({**headers, "Content-Transfer-Encoding": encoding}, body)


def signed(entity, signer="BOLT"):
    return layers.sign(entity, make_identity(signer)).to_entity()


def secured(body=ORDER, signer="BOLT", recipient="MILL"):
    return layers.encrypt(signed(document(body), signer), keyring(other=recipient))


def receipt(request, opened, disposition=mdn.PROCESSED, signer="BOLT", edit=lambda text: text):
    """The partner's receipt. `edit` changes it before it is signed."""
    report = mdn.write_report("BOLT", request, disposition, "Some words.", opened.signed)
    report = Entity(report.headers, edit(report.body))
    return signed(report, signer) if signer else report


class Partner:
    """`respond` makes the response to each request of the bus. `requests` has their headers and opened bodies."""

    def __init__(self):
        self.port = free_port()
        self.bus_port = free_port()
        self.url = f"http://127.0.0.1:{self.port}/as2"
        self.keyring = keyring()
        self.requests = []
        self.respond = receipt
        self.status = 200
        self._numbers = count(1)

    async def handle(self, request):
        headers = lowercase_headers(request)
        opened = layers.open_layers(Entity(headers, await request.content.read()), self.keyring, 10**8)
        self.requests.append((headers, opened))
        entity = self.respond(headers, opened) if "disposition-notification-to" in headers else None
        if isinstance(entity, int):
            return web.Response(status=entity)
        if entity is None:
            return web.Response()
        return web.Response(status=self.status, body=entity.body, headers=entity.headers)

    async def post(self, entity, **headers):
        """Sends a message to the bus. Returns the status, and the response as an entity."""
        usual = {
            "as2_from": "BOLT",
            "as2_to": "MILL",
            "message_id": f"<{next(self._numbers)}@bolt>",
            "disposition_notification_to": "BOLT",
            "disposition_notification_options": SIGNED_RECEIPT,
            "content_type": entity.header("content-type"),
        }
        given = {name: value for name, value in (usual | headers).items() if value is not None}
        status, response_headers, body = await ask(self.bus_port, "POST /as2", entity.body, **given)
        return status, Entity(response_headers, body)

    async def send(self, entity, **headers):
        """Sends a message to the bus, and returns its verified receipt."""
        status, response = await self.post(entity, **headers)
        assert status == 200, response.body
        return mdn.read_report(layers.open_layers(response, self.keyring, 10**6).document)

    async def received(self):
        """The documents that the bus has passed on."""
        await self.harness.settled()
        return self.harness.targets["from_bolt"].bodies

    async def stored(self):
        return await self.harness.bus.store.query(message_queries.messages)

    async def deliver(self, body=ORDER):
        """Lets the bus send a document, and returns the id of its message when the attempt has ended."""
        accepted = await self.harness.send("to_bolt", body)
        await self.harness.settled()
        return accepted.id

    async def delivery(self, uid):
        return (await self.harness.bus.store.query(read_journey, uid)).deliveries[0]

    @property
    def control(self):
        return create_control_bus(self.harness.bus)

    async def waits(self):
        return [(item["state"], item["reason"]) for item in (await list_acknowledgements(self.control, {}))["acks"]]

    async def evidence(self, uid, **request):
        files = (await read_evidence(self.control, {"id": uid, **request}))["files"]
        return [(item["name"], gzip.decompress(b64decode(item["content"]))) for item in files]


@asynccontextmanager
async def as2_partner(lines="", head="", others=(), **keys):
    partner = Partner()
    runner = web.ServerRunner(web.Server(partner.handle, access_log=None), shutdown_timeout=0.01)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", partner.port).start()
    partner.text = HEAD.format(port=partner.bus_port) + head + partner_text("BOLT", partner.url, lines, **keys)
    text = partner.text + "".join(
        partner_text(name, partner.url, certificate='"certificates/next.pem"') for name in others
    )
    clock = VirtualClock(time.time())
    try:
        async with open_harness(text, files=key_files(), real=("bolt",), sources=True, clock=clock) as harness:
            partner.harness = harness
            endpoint = lambda: harness.bus.services._shared.get(("as2", "default", ("as2",)))  # noqa: E731
            await until(lambda: endpoint() and sum(map(bool, endpoint().result().partners.values())) > len(others))
            yield partner
    finally:
        await runner.cleanup()
