"""The admin API of several workers on one machine: each request goes to all of them, and their responses are merged."""

from __future__ import annotations

import asyncio
import json
import logging
import re
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Final, cast
from urllib.parse import parse_qs, quote, urlencode

import aiohttp
import msgspec
from aiohttp import web
from msgspec import Struct
from yarl import URL

from esb.admin.access.providers import Accounts, Answer, Question, read_accounts
from esb.admin.access.rights import principal_of, require_role
from esb.admin.api.addresses import JOURNAL_PATH, admin_addresses
from esb.admin.api.http_api import (
    PROVIDER_PATH,
    USERS_PATH,
    AdminApi,
    Site,
    serve_application,
)
from esb.admin.api.members import SCOPE_HEADER
from esb.admin.api.merge_responses import AbsentMember, MemberResponse, merge_responses
from esb.admin.api.problem_responses import problem
from esb.admin.changes.applying import CANNOT_PROMOTE, NoCanary
from esb.admin.changes.approvals import NotApproved
from esb.admin.changes.plan_process import PLAN_TIMEOUT_S
from esb.admin.endpoints import Endpoint, list_endpoints
from esb.admin.monitoring.metrics import failed_logins_counter, write_metrics
from esb.admin.monitoring.status_gauges import problem_gauge
from esb.admin.operation.backup import back_up_workers
from esb.admin.request_parsing import parse_action
from esb.admin.request_types import BackupRequest
from esb.clock import SystemClock
from esb.config.locations import copy_worker_snapshot
from esb.config.model import Config
from esb.config.sections.expressions import bus_time_zone
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import Busy, ConfigError
from esb.features.drafts.applying import APPLY_PATH, apply_in_workers
from esb.redaction import Secrets

log = logging.getLogger("esb.admin")

REQUEST_TIMEOUTS: Final = {"GET": aiohttp.ClientTimeout(total=10), "POST": aiohttp.ClientTimeout(total=40)}
"""The time that a worker has to respond. A read gives up sooner than a change."""
_PLAN_TIMEOUT: Final = aiohttp.ClientTimeout(total=PLAN_TIMEOUT_S + 10)
_ONE_WORKER_PATHS: Final = frozenset({
    "/inject", "/playground", "/try", "/alerts/test", "/nodes", "/nodes/forget", "/history", "/canary/undo",
    "/plan", "/config", "/config/text", "/config/route", "/config/target", "/config/earlier", "/graph",
    "/sources/seek",
})  # fmt: skip
"""Requests that any single worker can answer: it accepts a message, has the same knowledge as the others, or informs
them."""
_ALL_OR_NONE_PATHS: Final = frozenset({"/apply", "/reload", "/rollback", "/canary/start", "/canary/promote"})
"""Changes that all workers make, or none."""
_LOCAL_PATHS: Final = frozenset(endpoint.path for endpoint in list_endpoints() if endpoint.is_local)
"""Requests that concern only this machine."""
_METRIC_LINE: Final = re.compile(r"([a-zA-Z_:][\w:]*)(\{(.*)\})? (\S+.*)")


def merge_metrics(texts: Mapping[str, str]) -> str:
    """Merges the Prometheus texts of several workers: each sample gets the label `worker`, and each family has one
    header."""
    families: dict[str, tuple[list[str], list[str]]] = {}
    for worker, text in texts.items():
        head: list[str] = []
        family = ""
        for line in text.split("\n"):  # a label may contain any other line separator
            if line.startswith("# "):
                family = line.split(" ")[2]
                head, _ = families.setdefault(family, ([], []))
                if line not in head:
                    head.append(line)
            elif (match := _METRIC_LINE.fullmatch(line)) is not None:
                labels = f'worker="{worker}"' + (f",{match[3]}" if match[3] else "")
                families.setdefault(family, ([], []))[1].append(f"{match[1]}{{{labels}}} {match[4]}")
    return "".join(f"{line}\n" for head, samples in families.values() for line in (*head, *samples))


def encode_request(endpoint: Endpoint, fields: Mapping[str, Any]) -> tuple[str, bytes]:
    """The path with its query, and the body, that carry these parameters."""

    def select(place: str) -> dict[str, Any]:
        names = (item.name for item in endpoint.parameters if item.place == place)
        return {name: fields[name] for name in names if name in fields}

    path = endpoint.path.format_map({name: quote(str(value), safe="") for name, value in select("path").items()})
    query = urlencode(select("query"), doseq=True)
    return f"{path}?{query}" if query else path, json.dumps(
        select("body")
    ).encode() if endpoint.method == "POST" else b""


class OtherNodes(Struct, frozen=True):
    """The responses of nodes on other machines, as one worker has collected them."""

    found: Sequence[MemberResponse] = ()
    absent: Sequence[AbsentMember] = ()
    alone: bool = False


def _combine_ready(responses: Sequence[MemberResponse]) -> Sequence[MemberResponse]:
    """A worker that is not ready still answers; its response comes first. A worker without a response makes the whole
    degraded."""
    answered = [
        MemberResponse(item.name, 200, item.answer) for item in responses if item.status and "state" in item.answer
    ]
    degraded = (
        [MemberResponse("", 200, {"state": "degraded", "problems": []})] if len(answered) < len(responses) else []
    )
    answered.sort(key=lambda item: bool(item.answer["state"] == "ready"))
    return [*degraded, *answered, *(item for item in responses if not item.status)]


def _timed_out(item: MemberResponse) -> MemberResponse:
    """A worker that did not respond, as an error: a change needs all of them."""
    return MemberResponse(item.name, 503, problem(503, "C503", f"{item.name} does not respond"))


class WorkersClient:
    """Sends requests to the workers of one machine. `sockets` has the admin socket of each by name. With
    `has_other_nodes` one of the workers also asks the nodes on other machines. `data_folder` keeps the files for the
    next start. `accounts` come from the configuration that the workers run."""

    def __init__(self, sockets: Mapping[str, Path]) -> None:
        self.sockets = sockets
        self.has_other_nodes = False
        self.data_folder: Path | None = None
        self.accounts = Accounts()
        self.failed_logins = failed_logins_counter()
        self._changing = asyncio.Lock()

    async def request(self, method: str, path: str, body: bytes = b"", *, here: bool = False) -> tuple[int, Any]:
        """Status and merged response of all workers and, unless `here` is set, of all other nodes."""
        bare_path, _, query = path.partition("?")
        if bare_path in _ALL_OR_NONE_PATHS:
            return await self.change_all(path, json.loads(body or b"{}"))
        if bare_path == APPLY_PATH:
            return await asyncio.shield(self._apply_draft(json.loads(body)))
        if bare_path.startswith(("/tables", "/drafts")) and bare_path in _LOCAL_PATHS:
            return await self._request_first(method, path, body)
        if bare_path in _ONE_WORKER_PATHS:
            return merge_responses(await self._request_any(method, path, body))
        if here or not self.has_other_nodes or bare_path in _LOCAL_PATHS:
            responses = await self._request_all(method, path, body)
            return merge_responses(_combine_ready(responses) if bare_path == "/ready" else responses)
        responses, others = await asyncio.gather(
            self._request_all(method, path, body), self._request_any(method, path, body, scope="others")
        )
        other_nodes = msgspec.convert(others[0].answer if others else {}, OtherNodes)
        limit = parse_qs(query).get("limit", [None])[0]
        return merge_responses([*responses, *other_nodes.found], other_nodes.absent, limit, alone=other_nodes.alone)

    async def reload(self) -> None:
        """Applies the configuration on disk. Raises ConfigError when a worker cannot apply it, Busy when one does not
        respond."""
        status, response = await self.change_all("/reload", {})
        if status == 503:
            raise Busy(response["title"])
        if status != 200:
            raise ConfigError(str(response.get("detail") or response["title"]))

    async def promote(self) -> None:
        """Promotes the canary when it has passed its trial in all workers and the configuration allows that without a
        person. A canary that cannot be promoted is undone."""
        status, response = await self.change_all("/canary/promote", {"proven": True})
        if status in (200, 503) or response.get("code") in (NoCanary.code, NotApproved.code):
            return
        why = f"{CANNOT_PROMOTE}: {response.get('detail') or response['title']}"
        await self.request("POST", "/canary/undo", json.dumps({"actor": "bus", "reason": why}).encode())

    async def change_all(self, path: str, fields: Mapping[str, Any]) -> tuple[int, Any]:
        """Applies a change to all workers or to none: a dry run asks each of them first. Changes run one at a time,
        because two could reach the workers in different orders."""
        async with self._changing:
            result = await self._change_all(path, fields)
            await self._read_users()
            return result

    async def _request_first(self, method: str, path: str, body: bytes) -> tuple[int, Any]:
        """The response of the first worker, whose store has the drafts."""
        name = next(iter(self.sockets))
        item = MemberResponse(f"worker {name}", *await self.request_worker(name, method, path, body))
        return merge_responses([item if item.status else _timed_out(item)])

    async def _apply_draft(self, request: Mapping[str, Any]) -> tuple[int, Any]:
        async def to_first(path: str, fields: Mapping[str, Any]) -> tuple[int, Any]:
            return await self._request_first("POST", path, json.dumps(fields).encode())

        async with self._changing:
            result = await apply_in_workers(to_first, self._change_all, request)
            await self._read_users()
            return result

    async def _read_users(self) -> None:
        """Runs after each change, so also with each `promote`: that finds a change which came from another node."""
        for item in await self._request_any("GET", USERS_PATH, b""):
            if item.status == 200:
                self.accounts = msgspec.convert(item.answer, Accounts)

    async def ask_provider(self, question: Question) -> Answer:
        """The answer that one worker gets."""
        try:
            body = msgspec.json.encode(question)
        except UnicodeEncodeError:
            return Answer("refused", "a header is not UTF-8")
        status, response = merge_responses(await self._request_any("POST", PROVIDER_PATH, body))
        if status != 200:
            return Answer("unavailable")
        return msgspec.convert(response, Answer)

    async def record(self, action: OperatorAction, object: str) -> None:
        """Writes a view, a refusal or a backup to the journal of one worker. Raises Busy."""
        fields = {"what": action.what, "actor": action.actor, "why": action.why, "object": object}
        status, response = merge_responses(await self._request_any("POST", JOURNAL_PATH, json.dumps(fields).encode()))
        if status != 200:
            raise Busy(response["title"])

    async def _change_all(self, path: str, fields: Mapping[str, Any]) -> tuple[int, Any]:
        async def request_change(**more: Any) -> tuple[int, Any]:
            responses = await self._request_all("POST", path, json.dumps({**fields, **more}).encode())
            refused = [item if item.status else _timed_out(item) for item in responses if item.status != 200]
            return merge_responses(refused or responses)

        status, response = await request_change(dry=True)
        if status != 200 or fields.get("dry"):
            return status, response
        config = {"table": response.get("table")}
        decided = {
            "/rollback": config,
            "/canary/start": config,
            "/apply": {"probe": False},
        }  # the dry run has decided these
        status, response = await request_change(**decided.get(path, {}))
        if status == 200 and self.data_folder is not None:
            await asyncio.to_thread(copy_worker_snapshot, self.data_folder, next(iter(self.sockets.values())).parent)
        return status, response

    async def _request_all(self, method: str, path: str, body: bytes) -> list[MemberResponse]:
        responses = await asyncio.gather(*(self.request_worker(name, method, path, body) for name in self.sockets))
        return [
            MemberResponse(f"worker {name}", *response) for name, response in zip(self.sockets, responses, strict=True)
        ]

    async def _request_any(self, method: str, path: str, body: bytes, scope: str = "here") -> list[MemberResponse]:
        """The response of the first worker that responds."""
        for name in self.sockets:
            response = await self.request_worker(name, method, path, body, scope)
            if response[0]:
                return [MemberResponse(f"worker {name}", *response)]
        return []

    async def request_worker(
        self, name: str, method: str, path: str, body: bytes = b"", scope: str = "here"
    ) -> tuple[int, Any]:
        """Status and response of one worker; (0, None) when it does not respond."""
        timeout = (
            _PLAN_TIMEOUT
            if path.partition("?")[0] == "/plan" or path.startswith(("/tables", "/drafts", "/subject/", "/audit"))
            else REQUEST_TIMEOUTS[method]
        )
        try:
            connector = aiohttp.UnixConnector(path=str(self.sockets[name]))
            headers = {SCOPE_HEADER: scope, **({"Content-Type": "application/json"} if method == "POST" else {})}
            async with (
                aiohttp.ClientSession(connector=connector, timeout=timeout) as session,
                session.request(
                    method, URL(f"http://esb{path}", encoded=True), data=body or None, headers=headers
                ) as response,
            ):
                text = await response.text()
                return response.status, json.loads(text) if text[:1] in ("{", "[") else text
        except (OSError, aiohttp.ClientError, TimeoutError):
            return 0, None


class WorkersApi(AdminApi):
    """The admin API for all workers, with the same endpoints as the API of one bus."""

    def __init__(
        self, config: Config, client: WorkersClient, *, key: str | None = None, hosts: frozenset[str] = frozenset()
    ) -> None:
        self._data = config.data_folder
        self._client = client
        self._set_access(config, key, hosts, client.failed_logins)
        self._zone = bus_time_zone(config)

    def _site(self) -> Site:
        return Site(name=self._name, call=self._call, now=SystemClock().now, zone=lambda: self._zone)

    async def _query(self, endpoint: Endpoint, fields: Mapping[str, Any], scope: str) -> tuple[int, Any]:
        if endpoint.path == "/backup":
            backed_up = await back_up_workers(self._data, fields)
            await self._record_backup(parse_action(cast(BackupRequest, fields), "backup"), backed_up["backup"])
            return 200, backed_up
        return await self._client.request(endpoint.method, *encode_request(endpoint, fields), here=scope == "here")

    async def _record_backup(self, action: OperatorAction, folder: str) -> None:
        """The backup is complete, also when no worker can write the journal."""
        try:
            await self._record(action, folder)
        except Busy as error:
            log.warning("the backup to %s is not recorded in the journal: %s", folder, error)

    async def _record(self, action: OperatorAction, object: str) -> None:
        await self._client.record(action, object)

    def _read_accounts(self) -> Accounts:
        return self._client.accounts

    async def _ask_provider(self, question: Question) -> Answer:
        return await self._client.ask_provider(question)

    async def _serve_metrics(self, request: web.Request) -> web.Response:
        require_role(principal_of(request), "viewer")
        texts = {name: await self._client.request_worker(name, "GET", "/metrics") for name in self._client.sockets}
        silent = write_metrics([problem_gauge(["worker"])]).decode()
        body = merge_metrics(
            {name: str(text) if status == 200 else silent for name, (status, text) in texts.items()}
            | {"supervisor": write_metrics(self._client.failed_logins.collect()).decode()}
        )
        return web.Response(text=body, headers={"Content-Type": "text/plain; version=0.0.4; charset=utf-8"})


def serve_workers_api(config: Config, client: WorkersClient) -> AbstractAsyncContextManager[str]:
    """Serves the API at the admin address of the configuration and yields the address."""
    client.data_folder = config.data_folder
    client.accounts = read_accounts(config)
    client.has_other_nodes = config.bus.broker != "embedded"
    key = None if config.bus.admin_key is None else Secrets(config.secrets, config.folder).read(config.bus.admin_key)
    return serve_application(
        config,
        admin_addresses(config),
        key,
        lambda key, hosts: WorkersApi(config, client, key=key, hosts=hosts).build_application(),
    )
