"""Sends one request to all nodes of a group and merges their responses."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from esb.admin.access.route_scope import WITHIN
from esb.admin.api.merge_responses import AbsentMember, MemberResponse, merge_responses
from esb.admin.api.problem_responses import error_response, problem
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import Endpoint, list_endpoints
from esb.admin.request_parsing import NotFound
from esb.admin.serializers import format_time
from esb.engine.cluster import Cluster
from esb.engine.peers import MAX_BODY_BYTES, NodeReplies
from esb.engine.standalone import AnyMembership
from esb.errors import EsbError

log = logging.getLogger("esb.admin")

SCOPE_HEADER: Final = "Esb-Ask"
"""The header that says which nodes are asked: "here" only this one, "others" all but the workers of this machine.
Without it the whole group is asked."""
_LIMITED: Final = f"?{WITHIN}"
"""Ends the path of a request that is limited to routes. A node of an earlier version would ignore the parameter, and
refuses this path."""
_UNKNOWN_REQUEST: Final = "unknown request"


class ClusterQuery:
    """Runs requests on this node and, where there are other nodes, on them too. Without a broker the only members are
    the workers of this machine, and their supervisor asks each of them."""

    def __init__(self, control: ControlBus, cluster: Cluster) -> None:
        self._control = control
        self._peers = cluster.membership
        self._has_nodes = cluster.node.is_clustered
        if self._has_nodes:
            self._peers.handle_request = self._answer_node

    async def query(self, endpoint: Endpoint, request: Mapping[str, Any], scope: str = "") -> tuple[int, Any]:
        """Status and response. Raises EsbError when only this node is asked and it refuses."""
        peers = self._peers
        if scope == "others":
            others = await self._query_others(peers, endpoint, request, workers=False)
            return 200, {"found": _member_responses(others), "absent": _absent_members(others), "alone": others.away}
        if not self._has_nodes or endpoint.is_local or scope == "here":
            return 200, await endpoint.run(self._control, request)
        own, others = await asyncio.gather(
            self._query_local(endpoint, request), self._query_others(peers, endpoint, request)
        )
        responses = [MemberResponse(f"node {peers.member_list.local.name}", *own), *_member_responses(others)]
        return merge_responses(responses, _absent_members(others), request.get("limit"), alone=others.away)

    async def _query_others(
        self, peers: AnyMembership, endpoint: Endpoint, request: Mapping[str, Any], *, workers: bool = True
    ) -> NodeReplies:
        path = endpoint.path + (_LIMITED if WITHIN in request else "")
        return await peers.request(
            endpoint.method, path, msgspec.json.encode(request, enc_hook=str), include_workers=workers
        )

    async def _query_local(self, endpoint: Endpoint, request: Mapping[str, Any]) -> tuple[int, Any]:
        try:
            return 200, await endpoint.run(self._control, request)
        except EsbError as error:
            return error_response(error)

    async def _answer_node(self, method: str, path: str, request: bytes) -> tuple[int, bytes]:
        """The response to a request of another node, which is checked like a request over HTTP."""
        try:
            endpoint = find_endpoint(method, path.removesuffix(_LIMITED))
            fields = json.loads(request)
            status, response = await self._query_local(
                endpoint, endpoint.parse({"path": fields, "query": fields, "body": fields})
            )
        except EsbError as error:
            status, response = error_response(error)
        except Exception:
            log.exception("a request of another node failed: %s", path)
            status, response = 500, problem(500, "C500", "the admin API failed; see its log")
        body = msgspec.json.encode(response, enc_hook=str)
        if len(body) > MAX_BODY_BYTES:
            reason = f"its reply has {len(body)} bytes, too many for the broker: run the command on that node"
            return 413, msgspec.json.encode(problem(413, "C413", reason))
        return status, body


def find_endpoint(method: str, path: str) -> Endpoint:
    """An endpoint that other nodes may call. Raises NotFound."""
    for endpoint in list_endpoints():
        if (endpoint.method, endpoint.path) == (method, path) and not endpoint.is_local:
            return endpoint
    raise NotFound(f"{_UNKNOWN_REQUEST} {method} {path}"[:100])


def _member_responses(replies: NodeReplies) -> list[MemberResponse]:
    return [_member_response(name, status, json.loads(body)) for name, (status, body) in replies.replies.items()]


def _member_response(name: str, status: int, answer: Any) -> MemberResponse:
    """A 404 means that the node does not have the object, and is not reported. A node of an earlier version that does
    not know the request is missing in the response."""
    is_unknown = status == 404 and str(answer.get("title")).startswith(_UNKNOWN_REQUEST)
    return MemberResponse(f"node {name}", 501 if is_unknown else status, answer)


def _absent_members(replies: NodeReplies) -> list[AbsentMember]:
    return [
        AbsentMember(
            f"node {item.name}", item.state, None if item.since is None else format_time(item.since), item.reason
        )
        for item in replies.missing
    ]
