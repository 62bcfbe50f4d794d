"""One HTTP server for a proxy before the ERP, a payment gateway and a log platform. It brings the planned faults."""

import asyncio
import base64
import contextlib
import hashlib
import hmac
import json
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Any, Literal

import aiohttp
from aiohttp import web
from support.bus_process import BusProcess
from support.ports import free_port
from support.servers.tryton import PASSWORD
from support.waiting import be_slow, until

Erp = Callable[[dict[str, Any], str], Awaitable[tuple[int, Any]]]
"""Takes a request of JSON-RPC and the header `Authorization`; gives status and response."""
Fault = Literal["refuse", "busy", "slow", "drop", "cut", "kill"]
"""`refuse`, `busy` (503) and `drop` (the connection ends) come in the place of the work. `slow`, `cut` (the connection
ends) and `kill` (of the bus) come between the work and its response."""
CHARGE = "charge"
"""The name of the gateway's step. The steps of the ERP have the names of their methods."""
SECRETS = {"ERP_PASSWORD": PASSWORD, "GATEWAY_KEY": "key-of-the-gateway", "GATEWAY_HOOK": "key-of-the-webhook"}


def erp_at(url: str) -> Erp:
    async def call(request: dict[str, Any], login: str) -> tuple[int, Any]:
        async with aiohttp.request("POST", url, json=request, headers={"Authorization": login} if login else {}) as got:
            return got.status, await got.json() if got.status == 200 else await got.text()

    return call


async def read_rows(erp: Erp, model: str, *fields: str) -> list[dict[str, Any]]:
    """All rows of a model, as a clerk reads them."""
    _, login = await erp({"id": 1, "method": "common.db.login", "params": ["admin", {"password": PASSWORD}]}, "")
    session = base64.b64encode("admin:{}:{}".format(*login["result"]).encode()).decode()
    request = {"id": 1, "method": f"model.{model}.search_read", "params": [[], 0, None, None, fields, {"company": 1}]}
    _, response = await erp(request, f"Session {session}")
    return response["result"]


def refusal_of(step: str) -> str:
    return f"The clerk has locked {step}"


class Partners:
    """`faults` has the fault for a step and the number of its request, from 1. Each one is removed when it happens."""

    def __init__(self, erp: Erp, faults: Mapping[tuple[str, int], Fault], bus: BusProcess) -> None:
        self.port, self.hook_port = free_port(), free_port()
        self.faults = dict(faults)
        self.requests: Counter[str] = Counter()
        self.locked: dict[str, bytes] = {}
        """For a step, the request that is refused until the entry is removed."""
        self.working = 0
        """The number of requests in progress."""
        self.charges: dict[str, dict[str, Any]] = {}
        """By their idempotency keys."""
        self.logs: dict[str, Any] = {}
        self.webhooks: list[asyncio.Task[None]] = []
        self._erp, self._bus = erp, bus

    @contextlib.asynccontextmanager
    async def serving(self) -> AsyncIterator[Partners]:
        app = web.Application()
        app.router.add_post("/erp/", self._proxy)
        app.router.add_post("/v1/payment_intents", self._gateway)
        app.router.add_post("/orders/_bulk", self._bulk)
        runner = web.AppRunner(app, shutdown_timeout=0.2, access_log=None)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", self.port).start()
        try:
            yield self
        finally:
            for task in self.webhooks:
                task.cancel()
            await asyncio.gather(*self.webhooks, return_exceptions=True)
            await runner.cleanup()

    async def _proxy(self, request: web.Request) -> web.Response:
        call = await request.json()
        refusal = (200, {"id": call["id"], "error": ["UserError", [refusal_of(call["method"]), "", None]]})
        login = request.headers.get("Authorization", "")
        return await self._respond(request, call["method"], lambda: self._erp(call, login), refusal)

    async def _gateway(self, request: web.Request) -> web.Response:
        assert request.headers["Authorization"] == f"Bearer {SECRETS['GATEWAY_KEY']}"
        key, form = request.headers["Idempotency-Key"], await request.post()
        refusal = (402, {"error": {"message": refusal_of(CHARGE)}})
        return await self._respond(request, CHARGE, lambda: self._charge(key, form), refusal)

    async def _respond(
        self, request: web.Request, step: str, work: Callable[[], Awaitable[tuple[int, Any]]], refusal: tuple[int, Any]
    ) -> web.Response:
        fault = self._choose_fault(step, await request.read())
        self.working += 1
        try:
            instead = {"refuse": refusal, "busy": (503, None), "drop": (200, None)}
            status, body = instead[fault] if fault in instead else await work()
            if fault == "slow":
                await be_slow(0.3)
        finally:
            self.working -= 1
        if fault == "kill":
            self._kill(step)
        if fault in ("cut", "drop") and request.transport is not None:
            request.transport.abort()
        return web.json_response(body, status=status)

    def _kill(self, step: str) -> None:
        """If another step has just killed the bus, the next request does it."""
        if self._bus.process.poll() is None:
            self._bus.kill()
        else:
            self.faults[step, self.requests[step] + 1] = "kill"

    def _choose_fault(self, step: str, body: bytes) -> Fault | None:
        if self.locked.get(step) == body:
            return "refuse"
        self.requests[step] += 1
        fault = self.faults.pop((step, self.requests[step]), None)
        if fault == "refuse":
            self.locked[step] = body
        return fault

    async def _charge(self, key: str, form: Mapping[str, Any]) -> tuple[int, Any]:
        if key not in self.charges:
            metadata = {"order": form["metadata[order]"], "sale": form["metadata[sale]"]}
            charge = {"id": f"pi_{len(self.charges)}", "amount_received": int(form["amount"]), "metadata": metadata}
            self.charges[key] = charge
            self.webhooks.append(asyncio.create_task(self._announce(charge)))
        return 200, self.charges[key]

    async def _announce(self, charge: dict[str, Any]) -> None:
        """Sends the event twice, with different times in its signature."""
        event = {"id": f"evt_{charge['id']}", "type": "payment_intent.succeeded", "data": {"object": charge}}
        for age_s in (2, 0):
            await until(lambda age_s=age_s: self._post_event(json.dumps(event), age_s), seconds=3600, pause=0.5)

    async def _post_event(self, event: str, age_s: int) -> bool:
        signed_at = int(time.time()) - age_s
        signature = hmac.new(SECRETS["GATEWAY_HOOK"].encode(), f"{signed_at}.{event}".encode(), hashlib.sha256)
        headers = {"Stripe-Signature": f"t={signed_at},v1={signature.hexdigest()}", "Content-Type": "application/json"}
        return await self.post("/hooks/gateway", event, headers)

    async def post(self, path: str, body: str, headers: Mapping[str, str] | None = None) -> bool:
        """Whether the bus has accepted the request."""
        with contextlib.suppress(aiohttp.ClientError):
            url = f"http://127.0.0.1:{self.hook_port}{path}"
            async with aiohttp.request("POST", url, data=body, headers=headers) as response:
                return response.ok
        return False

    async def _bulk(self, request: web.Request) -> web.Response:
        """The queue of the platform is full for the first document."""
        lines = [json.loads(line) for line in (await request.text()).splitlines()]
        items = []
        for action, document in zip(lines[::2], lines[1::2], strict=True):
            self.requests["log"] += 1
            name = action["create"]["_id"]
            status = 429 if self.requests["log"] == 1 else 409 if name in self.logs else 201
            if status == 201:
                self.logs[name] = document
            items.append({"create": {"_id": name, "status": status}})
        return web.json_response({"errors": any(item["create"]["status"] > 201 for item in items), "items": items})
