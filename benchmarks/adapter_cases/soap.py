"""`soap` against aiohttp with lxml: each request is in an envelope, and is checked by its schema."""

from functools import partial

import aiohttp
from adapter_cases.tcp import rate
from aiohttp import web
from esb_plugins.adapters.soap import SOURCE, TARGET
from lxml import etree
from support.plugin_context import FakeAccept, FakeServices, make_context, make_listener, options_of, running
from support.ports import free_port
from support.soap_server import FOLDER, envelope
from support.waiting import until

from esb import Delivery, Incoming

BODY = b'<Notice xmlns="urn:orders">%b</Notice>' % (b"The order is late. " * 20)
OPTIONS = {"soap": "contracts/orders.wsdl", "operation": "Notify"}
SCHEMA = """<schema xmlns="http://www.w3.org/2001/XMLSchema" targetNamespace="urn:orders">
<element name="Notice" type="string"/></schema>"""


async def bare_send(session: aiohttp.ClientSession, url: str, schema: etree.XMLSchema) -> None:
    root = etree.fromstring(BODY)
    schema.assertValid(root)
    headers = {"Content-Type": "text/xml", "SOAPAction": '"urn:orders:notify"'}
    async with session.post(url, data=envelope(etree.tostring(root, encoding="unicode")), headers=headers) as response:
        await response.read()
        assert response.status == 202


async def bare_receive(schema: etree.XMLSchema, accept: FakeAccept, request: web.BaseRequest) -> web.Response:
    content = etree.fromstring(await request.read(), etree.XMLParser(resolve_entities=False))[-1][0]
    schema.assertValid(content)
    await accept(Incoming(body=etree.tostring(content), headers=dict(request.headers)))
    return web.Response(status=202)


async def measure(count: int) -> dict[str, tuple[float, float]]:
    schema, ports = etree.XMLSchema(etree.fromstring(SCHEMA)), (free_port(), free_port())
    bare_url, our_url = (f"http://127.0.0.1:{port}/orders" for port in ports)
    runner = web.ServerRunner(web.Server(partial(bare_receive, schema, FakeAccept()), access_log=None))
    await runner.setup()
    services = FakeServices(
        folder=FOLDER, listeners={"default": make_listener(f"127.0.0.1:{ports[1]}")}, codecs={"xml": None}
    )
    context = make_context(services)
    delivery = Delivery(id="d", message_id="m", route="r", target="t", content=BODY)
    try:
        await web.TCPSite(runner, "127.0.0.1", ports[0]).start()
        async with services, aiohttp.ClientSession() as session:
            bare = await rate(count, partial(bare_send, session, bare_url, schema))
            async with TARGET.open(options_of(TARGET, url=bare_url, **OPTIONS), context) as target:
                sent = await rate(count, partial(target.deliver, delivery))
            async with SOURCE.open(options_of(SOURCE, **OPTIONS), context) as source, running(source, FakeAccept()):
                await until(lambda: services.healths)
                received = await rate(count, partial(bare_send, session, our_url, schema))
    finally:
        await runner.cleanup()
    return {"send": (sent, bare), "receive": (received, bare)}
