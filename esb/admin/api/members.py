"""Asks the other workers and nodes, and answers the requests of other nodes."""

import asyncio
import json
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlencode

import aiohttp
import msgspec
from yarl import URL

from esb.admin.api.addresses import SOCKET_NAME, short_socket_path
from esb.admin.api.merge_responses import AbsentMember, Replies, merge_responses
from esb.admin.api.merge_rules import MemberResponse
from esb.admin.api.problem_responses import error_response, problem
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import Endpoint, find_endpoint, list_endpoints
from esb.admin.plain_values import to_plain
from esb.admin.request_parsing import NotFound
from esb.admin.serializers import format_time
from esb.engine.bus import Bus
from esb.engine.peers import MAX_BODY_BYTES, WORK_TIMEOUT_S, NodeReplies
from esb.errors import Busy, EsbError, describe

log = logging.getLogger("esb.admin")

SCOPE_HEADER: Final = "Esb-Ask"
"""The header that says which nodes are asked: "here" only this one, "others" all but the workers of this machine.
Without it the whole group is asked."""
READ_TIMEOUT_S: Final = 10.0
"""The time that a worker has to respond to a read."""


class QueryRefused(EsbError):
    """The members have refused a query. The error has the status and the code of their refusal."""

    def __init__(self, status: int, refusal: Mapping[str, Any]) -> None:
        super().__init__(refusal["title"])
        self.admin_status = status
        self.code = refusal["code"]
        self.remedies = refusal.get("remedies", ())


class Members:
    """The other members of a running bus: the nodes on its broker, or without one the workers of this machine."""

    def __init__(self, control: ControlBus) -> None:
        self._control = control
        self._cluster = control.require_bus().cluster
        self._has_nodes = self._cluster.node.is_clustered

    @property
    def exist(self) -> bool:
        """Whether other processes can share the work."""
        workers = self._cluster.workers
        return self._has_nodes or bool(workers.others or workers.find_retired())

    async def ask(self, endpoint: Endpoint, request: Mapping[str, object]) -> Replies:
        """Sends a request to all other members."""
        if self._has_nodes:
            return await self._ask_nodes(endpoint, request, with_workers=True)
        workers = self._cluster.workers
        path, body = encode_request(endpoint, request)
        timeout_s = READ_TIMEOUT_S if endpoint.method == "GET" else WORK_TIMEOUT_S

        async def ask_worker(number: int) -> MemberResponse:
            socket = workers.store_folder(number) / SOCKET_NAME
            return MemberResponse(
                f"worker {number}", *await call_worker(socket, endpoint.method, path, body, timeout_s)
            )

        return Replies(await asyncio.gather(*map(ask_worker, [*workers.others, *workers.find_retired()])))

    async def ask_all(self, endpoint: Endpoint, request: Mapping[str, Any]) -> tuple[int, Any]:
        """Status and merged response of this member and all others."""
        own, others = await asyncio.gather(self._query_local(endpoint, request), self.ask(endpoint, request))
        cluster = self._cluster
        name = f"node {cluster.membership.local_name}" if self._has_nodes else f"worker {cluster.workers.number}"
        return merge_responses(endpoint, [MemberResponse(name, *own)], others, request.get("limit"))

    async def read(self, path: str, **parameters: object) -> Any:
        """The merged response of all members to a query.

        Raises QueryRefused when the query is wrong, and Busy when no member can respond.
        """
        status, response = await self.ask_all(find_endpoint("GET", path), parameters)
        if "title" in response:
            raise QueryRefused(status, response) if 400 <= status < 500 else Busy(response["title"])
        return {**response, "absent": to_plain(response.get("absent"))}

    async def query(self, endpoint: Endpoint, request: Mapping[str, Any], scope: str = "") -> tuple[int, Any]:
        """Status and response for a caller of the API. Workers without a broker are asked by their supervisor. Raises
        EsbError when only this member is asked and it refuses."""
        if scope == "others":
            return 200, msgspec.structs.asdict(await self._ask_nodes(endpoint, request, with_workers=False))
        if not self._has_nodes or endpoint.is_local or scope == "here":
            return 200, await endpoint.run(self._control, request)
        return await self.ask_all(endpoint, request)

    def answer_nodes(self) -> None:
        """Answers the requests of other nodes from now on."""
        if self._has_nodes:
            self._cluster.membership.handle_request = self._answer_node

    async def _ask_nodes(self, endpoint: Endpoint, request: Mapping[str, object], *, with_workers: bool) -> Replies:
        body = msgspec.json.encode(request, enc_hook=str)
        nodes = await self._cluster.membership.request(
            endpoint.method, endpoint.path, body, include_workers=with_workers
        )
        found = [
            MemberResponse(f"node {name}", status, json.loads(text)) for name, (status, text) in nodes.replies.items()
        ]
        return Replies(found, _absent_members(nodes), nodes.away)

    async def _query_local(self, endpoint: Endpoint, request: Mapping[str, Any]) -> tuple[int, Any]:
        try:
            return 200, await endpoint.run(self._control, request)
        except EsbError as error:
            return error_response(error)

    async def _answer_node(self, method: str, path: str, request: bytes) -> tuple[int, bytes]:
        """The response to a request of another node, which is checked like a request over HTTP."""
        try:
            endpoint = find_shared_endpoint(method, path)
            fields = json.loads(request)
            status, response = await self._query_local(
                endpoint, endpoint.parse({"path": fields, "query": fields, "body": fields})
            )
        except EsbError as error:
            status, response = error_response(error)
        except Exception:
            log.exception("a request of another node failed: %s", path)
            status = 500
            response = problem(500, "C500", "the admin API failed. See its log")
        body = msgspec.json.encode(response, enc_hook=str)
        if len(body) > MAX_BODY_BYTES:
            reason = f"its reply has {len(body)} bytes, too many for the broker. Run the command on that node"
            return 413, msgspec.json.encode(problem(413, "C413", reason))
        return status, body


async def call_worker(
    socket: Path, method: str, path: str, body: bytes, timeout_s: float, scope: str = "here"
) -> tuple[int, Any]:
    """Status and response of one worker; (0, None) when it does not respond."""
    try:
        status, text = await send_request(
            socket, method, path, body, headers={SCOPE_HEADER: scope}, timeout_s=timeout_s
        )
    except OSError, aiohttp.ClientError:
        return 0, None
    return status, json.loads(text) if text[:1] in (b"{", b"[") else text.decode()


async def ask_supervisor(bus: Bus, endpoint: Endpoint, fields: Mapping[str, object]) -> Any:
    """Sends a request through the supervisor to all workers. Returns their response, or problem details."""
    key = bus.config.raw_values.get("bus", {}).get("admin_key")  # the settings of a worker have none
    headers = {} if key is None else {"Authorization": f"Bearer {bus.services.secret(key)}"}
    socket = bus.cluster.workers.folder / SOCKET_NAME
    try:
        _, text = await send_request(socket, "POST", *encode_request(endpoint, fields), headers=headers, timeout_s=None)
    except (OSError, aiohttp.ClientError) as error:
        return problem(503, "C503", f"its supervisor does not respond: {describe(error)}")
    return json.loads(text)


def encode_request(endpoint: Endpoint, fields: Mapping[str, Any]) -> tuple[str, bytes]:
    """The path with its query, and the body, that carry these parameters."""

    def select(place: str) -> dict[str, Any]:
        names = (item.name for item in endpoint.parameters if item.place == place)
        return {name: fields[name] for name in names if name in fields}

    path = endpoint.path.format_map({name: quote(str(value), safe="") for name, value in select("path").items()})
    query = urlencode(select("query"), doseq=True)
    body = json.dumps(select("body")).encode() if endpoint.method == "POST" else b""
    return f"{path}?{query}" if query else path, body


class UnknownRequest(NotFound):
    """Another node has called an endpoint that this one lacks."""

    admin_status = 501


def find_shared_endpoint(method: str, path: str) -> Endpoint:
    """An endpoint that other nodes may call. Raises NotFound."""
    for endpoint in list_endpoints():
        if (endpoint.method, endpoint.path) == (method, path) and not endpoint.is_local:
            return endpoint
    raise UnknownRequest(f"unknown request {method} {path}"[:100])


def _absent_members(replies: NodeReplies) -> list[AbsentMember]:
    return [
        AbsentMember(
            f"node {item.name}", item.state, None if item.since is None else format_time(item.since), item.reason
        )
        for item in replies.missing
    ]


async def send_request(
    address: Path,
    method: str,
    path: str,
    body: bytes,
    *,
    headers: Mapping[str, str],
    timeout_s: float | None,
) -> tuple[int, bytes]:
    """Status and body of the response. `path` is percent-encoded and includes the query. Raises OSError and aiohttp's
    ClientError."""
    url = URL(f"http://esb{path}", encoded=True)
    media = {"Content-Type": "application/json"} if method == "POST" else {}
    with short_socket_path(address) as socket:
        connector = aiohttp.UnixConnector(path=socket)
        async with (
            aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout(timeout_s)) as session,
            session.request(method, url, data=body or None, headers={**headers, **media}) as response,
        ):
            return response.status, await response.read()
