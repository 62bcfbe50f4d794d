"""HTTP in, HTTP out: FastStream keeps nothing itself, so a confirmed message in a queue is what is answered for."""

import os
from typing import Any

import aiohttp
import uvicorn
from faststream import AckPolicy
from faststream.asgi import AsgiFastStream, AsgiResponse, Request, post
from faststream.rabbit import Channel, RabbitBroker, RabbitMessage, RabbitQueue
from orders import decode, encode

broker = RabbitBroker(os.environ["BROKER"], default_channel=Channel(prefetch_count=64), apply_types=False, logger=None)
sessions: list[aiohttp.ClientSession] = []


async def as_it_is(message: RabbitMessage) -> RabbitMessage:
    return message


@post
async def accept(request: Request) -> AsgiResponse:
    order = decode(await request.body()).order()
    await broker.publish(encode(order), "kept", persist=True, content_type="application/json")
    return AsgiResponse(b"", 202)


@broker.subscriber(RabbitQueue("kept", declare=False), ack_policy=AckPolicy.NACK_ON_ERROR, decoder=as_it_is)
async def deliver(message: RabbitMessage) -> None:
    headers = {"Content-Type": "application/json", "Idempotency-Key": message.message_id}
    async with sessions[0].post(os.environ["SINK"], data=message.body, headers=headers) as answer:
        answer.raise_for_status()


async def opened(*_: Any) -> None:
    sessions.append(aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=64)))


async def closed(*_: Any) -> None:
    await sessions.pop().close()


app = AsgiFastStream(
    broker, asgi_routes=[("/orders", accept)], on_startup=[opened], after_shutdown=[closed], logger=None
)

if __name__ == "__main__":
    port = int(os.environ["PORT"])
    uvicorn.run(
        app, host="127.0.0.1", port=port, loop="uvloop", http="httptools", log_level="warning", access_log=False
    )
