"""The other systems of the jobs. Each action opens or changes one, at the address that its page names."""

import json
import shutil
from collections.abc import Callable
from typing import Any
from unittest import mock

import aio_pika
from support import amqp_bus, debezium, scripted_registry
from support.jobs.samples import Sample
from support.jobs.site import LISTENER, Action, Site
from support.list_apis import Api, Crm, LogPlatform, Request, Response, serving
from support.logins import SapGateway
from support.mllp_peers import ack, raw_receiver
from support.order_to_cash.messages import ARTICLES
from support.order_to_cash.mock_erp import MockErp
from support.order_to_cash.partners import Partners
from support.paths import e_invoice_standards
from support.smtp_server import smtp_server

UNKNOWN = "NOSUCH"
"""A value for which the partners refuse a message."""

Habit = Callable[[Request], Any]


def _port_of(address: str) -> int:
    return int(address.rpartition(":")[2])


def _serve(site: Site, port: int, habit: Habit) -> Api:
    server = site.stack.enter_context(serving(habit))
    site.ports[f"127.0.0.1:{port}"] = server.port
    return server


def api(port: int, habit: Habit) -> Action:
    async def start(site: Site) -> None:
        requests = _serve(site, port, habit).requests
        site.receivers[f"port {port}"] = lambda: [(item.method, item.target, item.body) for item in requests]

    return start


def receiver(port: int, response: Any = b"{}") -> Action:
    def respond(request: Request) -> Any:
        is_unknown = UNKNOWN in request.target + request.body.decode()
        return Response({"error": "unknown"}, 422) if is_unknown else response

    return api(port, respond)


async def alert_channel(site: Site) -> None:
    """Alerts name their bus and node, so they are not among the `receivers`."""
    _serve(site, 9002, lambda _: {})


def soap_service(element: str, fault: str) -> Action:
    def respond(request: Request) -> Response:
        is_unknown = UNKNOWN.encode() in request.body
        body = (
            f"<e:Fault><faultcode>e:Client</faultcode><detail><{fault}/></detail></e:Fault>" if is_unknown else element
        )
        text = f'<e:Envelope xmlns:e="http://schemas.xmlsoap.org/soap/envelope/"><e:Body>{body}</e:Body></e:Envelope>'
        return Response(text.encode(), 500 if is_unknown else 200, {"Content-Type": "text/xml"})

    return api(9001, respond)


def hl7_receiver(host: str, segments: bytes = b"") -> Action:
    def respond(message: bytes) -> bytes:
        control_id = message.split(b"\r")[0].split(b"|")[9].decode()
        return ack("AE", control_id) if UNKNOWN.encode() in message else ack("AA", control_id, segments)

    async def start(site: Site) -> None:
        seen: list[bytes] = []
        site.receivers[host] = lambda: [*enumerate(seen)]
        site.ports[f"{host}.local:2575"] = _port_of(await site.stack.enter_async_context(raw_receiver(respond, seen)))

    return start


def _read_mail(mail: Any) -> object:
    parts = [(part.get_filename(), part.get_payload(decode=True)) for part in mail.walk()]
    return mail["To"], mail["Subject"], parts


def mail_server(port: int) -> Action:
    async def start(site: Site) -> None:
        postbox = await site.stack.enter_async_context(smtp_server())
        site.ports[f"127.0.0.1:{port}"] = postbox.port
        site.receivers["mail"] = lambda: [_read_mail(postbox.mail(number)) for number in range(len(postbox.envelopes))]

    return start


async def crm(site: Site) -> None:
    habit = Crm([{"LastName": name, "SystemModstamp": "2021-05-01T10:00:00Z"} for name in ("Adams", "Baker", "Clark")])
    _serve(site, 9012, habit)
    site.receivers["crm"] = lambda: habit.leads


async def log_platform(site: Site) -> None:
    platform = LogPlatform()
    _serve(site, 9012, platform)
    site.receivers["logs"] = lambda: [*platform.documents.values()]


async def customer_api(site: Site) -> None:
    customers: list[dict[str, Any]] = []

    def respond(request: Request) -> Any:
        if request.method == "GET":
            return {"customers": [item for item in customers if item["code"] == request.query["code"]]}
        if request.json["name"] == UNKNOWN:
            return Response({"error": "invalid name"}, 422)
        customers.append({"id": len(customers) + 1, **request.json})
        return customers[-1]

    _serve(site, 9001, respond)
    site.receivers["customers"] = lambda: customers


async def paged_shop(site: Site) -> None:
    orders = site.partners["shop"] = []

    def respond(request: Request) -> Any:
        newer = [order for order in orders if order["updated"] > request.query["since"]]
        following = {"next": f"/orders?since={newer[1]['updated']}"} if len(newer) > 2 else {}
        return {"data": newer[:2], **following}

    _serve(site, 9007, respond)


def add_to_shop(*orders: dict[str, Any]) -> Action:
    async def add(site: Site) -> None:
        site.partners["shop"].extend(orders)

    return add


async def sap_gateway(site: Site) -> None:
    gateway = SapGateway(site.page.files["sap.password"].strip())
    site.ports["127.0.0.1:9001"] = site.stack.enter_context(gateway.serving()).server_port
    site.receivers["sap"] = lambda: gateway.created


async def partner_with_key(site: Site) -> None:
    site.configure()
    key = (await site.command("key", "new", "partners", "acme")).split()[0]
    site.headers["authorization"] = f"Bearer {key}"


async def ubl_schemas(site: Site) -> None:
    shutil.copytree(e_invoice_standards() / "ubl-2.1", site.folder / "contracts" / "ubl-2.1")


async def erp_and_gateway(site: Site) -> None:
    """The changes of prices and stock come by HTTP, so that the job needs no Kafka."""
    partners = await site.stack.enter_async_context(Partners(MockErp(ARTICLES).call, {}, site.bus).serving())
    site.ports.update({f"127.0.0.1:{port}": partners.port for port in (8000, 9001, 9200)})
    site.nodes[-1].ports[LISTENER] = partners.hook_port
    site.receivers["charges"] = lambda: [*partners.charges.values()]
    site.receivers["logs"] = lambda: [*partners.logs.values()]
    site.settings += [f'route.{name}.from = {{ http = "POST /{name}" }}' for name in ("prices", "stock")]


async def depot(site: Site) -> None:
    """Other tests share the Kafka, so the topic and the group get new names."""
    kafka = site.partners["kafka"]
    site.stack.enter_context(mock.patch.object(scripted_registry, "PATH", ""))
    registry = site.partners["registry"] = site.stack.enter_context(scripted_registry.scripted_registry())
    topic = site.partners["topic"] = kafka.make_topic()
    site.ports.update({"127.0.0.1:9092": _port_of(kafka.address), "127.0.0.1:8081": _port_of(registry.url)})
    site.settings.append(f'route.parcels.from = {{ topic = "{topic}", group = "{topic}" }}')
    if len(site.nodes) > 1:
        site.waivers.append('code = "W333"\nat = "route.parcels"\nreason = "both nodes share this local Kafka"')


async def change_parcels(site: Site) -> None:
    site.partners["kafka"].produce(site.partners["topic"], debezium.parcel_changes(site.partners["registry"]))


async def insert_parcel_with_colour(site: Site) -> None:
    registry = site.partners["registry"]
    row = {**debezium.ROW, "fields": [*debezium.ROW["fields"], debezium.optional("colour", "string")]}
    schema = {**debezium.ENVELOPE, "fields": [debezium.optional("before", row), *debezium.ENVELOPE["fields"][1:]]}
    event = debezium.event("c", {"id": 4, "colour": "red"})
    key = debezium.avro_record(debezium.KEY, {"id": 4}, registry.subjects["parcels-key"][0])
    value = debezium.avro_record(schema, event, registry.add("parcels-value", json.dumps(schema)))
    site.partners["kafka"].produce(site.partners["topic"], [{"key": key, "value": value}])


async def order_queues(site: Site) -> None:
    """RabbitMQ with the queues of the router, and a consumer of `domestic`."""
    broker, bodies = site.partners["broker"], []
    site.ports["127.0.0.1:5672"] = broker.port
    site.stack.callback(broker.delete_queues)
    channel = await site.stack.enter_async_context(amqp_bus.channel(broker))
    queues = {name: await channel.declare_queue(name, durable=True) for name in ("orders", "domestic", "export")}

    async def receive(message: Any) -> None:
        bodies.append(message.body)

    await queues["domestic"].consume(receive, no_ack=True)
    site.receivers["domestic"] = lambda: bodies


def queued_order(sample: Sample) -> Action:
    async def publish(site: Site) -> None:
        await amqp_bus.publish(site.partners["broker"], "orders", aio_pika.Message(sample.read(site.page).encode()))

    return publish
