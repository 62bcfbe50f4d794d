"""A scripted service of AWS on the loopback, and components that are opened against it or against a real server."""

import inspect
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from itertools import count
from typing import Any

from esb_plugins.adapters.aws.peers import PeerResponse, Request, serve_requests
from support.plugin_context import FakeServices, make_context, options_of
from support.servers.moto import ACCESS_KEY, SECRET_KEY

from esb import Component, Context, Delivery

KEYS = {"access_key": "secret:access", "secret_key": "secret:login"}
_numbers = count(1)


def new_services() -> FakeServices:
    return FakeServices(secrets={"access": ACCESS_KEY, "login": SECRET_KEY})


def configured(
    component: Component[Any], endpoint: str, services: FakeServices | None = None, /, **given: Any
) -> tuple[Any, Context]:
    """The checked options and the context of a component."""
    fields = {name: given.pop(name) for name in ("every", "clock", "id_header") if name in given}
    options = options_of(component, **(KEYS | {"endpoint": endpoint} | given))
    assert component.check is not None
    component.check(options)
    return options, make_context(services or new_services(), **fields)


def opened(component: Component[Any], endpoint: str, services: FakeServices | None = None, /, **given: Any) -> Any:
    return component.open(*configured(component, endpoint, services, **given))


def delivery(body: bytes = b"{}", **fields: Any) -> Delivery:
    uid = f"m{next(_numbers)}"
    own = {"id": f"{uid}.out", "message_id": uid, "route": "r", "target": "out", "content": body, "size": len(body)}
    return Delivery(**(own | fields))


def error_answer(name: str, status: int = 400, message: str = "") -> PeerResponse:
    return PeerResponse.of({"__type": name, "message": message}, status)


class Scripted:
    """Answers each operation of SQS or EventBridge by its function in `handlers`, which gets the parameters. It returns
    the response, an `PeerResponse`, or None to close the connection."""

    def __init__(self, handlers: dict[str, Callable[[Any], Any]]) -> None:
        self.handlers = handlers
        self.requests: list[Request] = []
        self.endpoint = ""

    def calls(self, operation: str) -> list[Any]:
        return [json.loads(request.body) for request in self.requests if request.operation == operation]

    async def answer(self, request: Request) -> PeerResponse | None:
        self.requests.append(request)
        result = self.handlers[request.operation](json.loads(request.body))
        result = await result if inspect.isawaitable(result) else result
        return PeerResponse.of(result) if isinstance(result, dict) else result


def all_successful(request: Any) -> dict[str, Any]:
    return {"Successful": [{"Id": entry["Id"], "MessageId": f"id-{entry['Id']}"} for entry in request["Entries"]]}


@asynccontextmanager
async def scripted(**handlers: Callable[[Any], Any]) -> AsyncIterator[Scripted]:
    usual = {
        "GetQueueUrl": lambda request: {"QueueUrl": f"{peer.endpoint}/1/{request['QueueName']}"},
        "GetQueueAttributes": lambda request: {"Attributes": dict.fromkeys(request["AttributeNames"], "30")},
        "DescribeEventBus": lambda request: {"Name": request["Name"]},
        "PutEvents": lambda request: {"Entries": [{"EventId": "e"} for _ in request["Entries"]]},
    } | dict.fromkeys(("SendMessageBatch", "DeleteMessageBatch", "ChangeMessageVisibilityBatch"), all_successful)
    peer = Scripted(usual | handlers)
    async with serve_requests(peer.answer) as server:
        peer.endpoint = f"http://{server.address}"
        yield peer
