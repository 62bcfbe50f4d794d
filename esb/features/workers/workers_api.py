"""The admin API of several workers on one machine: each request goes to all of them, and their responses are merged."""

import asyncio
import json
import logging
import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path
from typing import Any, Final, cast

import msgspec
from aiohttp import web

from esb.admin.access.providers import Accounts, ProviderAnswer, ProviderQuestion, read_accounts
from esb.admin.access.rights import principal_of, require_role
from esb.admin.api.addresses import JOURNAL_PATH, admin_addresses
from esb.admin.api.http_api import PROVIDER_PATH, USERS_PATH, AdminApi, Site, serve_application
from esb.admin.api.members import READ_TIMEOUT_S, call_worker, encode_request
from esb.admin.api.merge_responses import NO_WORKER, Replies, merge_responses
from esb.admin.api.merge_rules import MemberResponse
from esb.admin.api.problem_responses import problem
from esb.admin.changes.approvals import CANNOT_PROMOTE, NoCanary, NotApproved
from esb.admin.changes.plan_process import PLAN_TIMEOUT_S
from esb.admin.endpoints import Endpoint, find_endpoint
from esb.admin.monitoring.metrics import failed_logins_counter, write_metrics
from esb.admin.monitoring.status_gauges import problem_gauge
from esb.admin.request_parsing import parse_action
from esb.admin.request_types import BackupRequest
from esb.clock import SystemClock
from esb.config.head import bus_time_zone
from esb.config.locations import copy_worker_snapshot
from esb.config.model import Config
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import Busy, ConfigError
from esb.features.workers.backup import back_up_workers
from esb.groups import group_pairs
from esb.redaction import Secrets

log = logging.getLogger("esb.admin")

CHANGE_TIMEOUT_S: Final = 40.0
"""The time that a worker has to respond to a change."""
_MADE_BY_OTHERS: Final = ". The others have made the change, so check the history before you repeat it"
_METRIC_LINE: Final = re.compile(r"([a-zA-Z_:][\w:]*)(\{(.*)\})? (\S+.*)")


def merge_metrics(texts: Mapping[str, str]) -> str:
    """Merges the Prometheus texts of several workers: each sample gets the label `worker`, and each family has one
    header."""
    families: dict[str, tuple[list[str], list[str]]] = {}
    for worker, text in texts.items():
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


def _timeout_of(endpoint: Endpoint) -> float:
    if endpoint.is_slow or endpoint.ask == "first":
        return PLAN_TIMEOUT_S + 10
    return READ_TIMEOUT_S if endpoint.method == "GET" else CHANGE_TIMEOUT_S


def _timed_out(item: MemberResponse, is_made: bool = False) -> MemberResponse:
    """Builds the 503 response for a worker that did not respond, because a change needs all workers."""
    return MemberResponse(
        item.name, 503, problem(503, "C503", f"{item.name} does not respond{_MADE_BY_OTHERS if is_made else ''}")
    )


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
        self.changing = asyncio.Lock()

    async def request(self, endpoint: Endpoint, fields: Mapping[str, Any], *, here: bool = False) -> tuple[int, Any]:
        """Status and merged response of the members that answer an endpoint. With `here` no other node is asked."""
        if endpoint.in_workers is not None:
            return await asyncio.shield(
                self._change(partial(endpoint.in_workers, self._post_first, self._post_all, fields))
            )
        if endpoint.ask == "all_or_none":
            return await self.change_all(endpoint.path, fields)
        if endpoint.ask == "first":
            return await self._request_first(endpoint, fields)
        if endpoint.ask == "one":
            return merge_responses(endpoint, [await self._request_any(endpoint, fields)])
        if here or not self.has_other_nodes or endpoint.is_local:
            return merge_responses(endpoint, await self._request_all(endpoint, fields))
        own, others = await asyncio.gather(
            self._request_all(endpoint, fields), self._request_any(endpoint, fields, "others")
        )
        return merge_responses(endpoint, own, msgspec.convert(others.answer or {}, Replies), fields.get("limit"))

    async def reload(self) -> None:
        """Applies the configuration on disk. Raises ConfigError when a worker cannot apply it, Busy when one does not
        respond."""
        status, response = await self.change_all("/reload", {})
        if status == 503:
            raise Busy(response["title"])
        if status != 200:
            error = ConfigError(str(response.get("detail") or response["title"]))
            raise error.with_remedies(*response.get("remedies", ()))

    async def promote(self) -> None:
        """Promotes the canary when it has passed its trial in all workers and the configuration allows that without a
        person. A canary that cannot be promoted is undone."""
        status, response = await self.change_all("/canary/promote", {"proven": True})
        if status in (200, 503) or response.get("code") in (NoCanary.code, NotApproved.code):
            return
        why = f"{CANNOT_PROMOTE}: {response.get('detail') or response['title']}"
        await self.request(find_endpoint("POST", "/canary/undo"), {"actor": "bus", "reason": why})

    async def change_all(self, path: str, fields: Mapping[str, Any]) -> tuple[int, Any]:
        """Applies a change to all workers or to none: a dry run asks each of them first."""
        return await self._change(partial(self._post_all, path, fields))

    async def _change(self, change: Callable[[], Awaitable[tuple[int, Any]]]) -> tuple[int, Any]:
        """Runs a change of all workers, then reads their users again. Changes run one at a time, because two could
        reach the workers in different orders.
        """
        async with self.changing:
            result = await change()
            await self._read_users()
            return result

    async def _read_users(self) -> None:
        """Fetches the present accounts from a worker. It runs after each change, so also with each `promote`. That
        finds a change which came from another node.
        """
        status, response = await self._call_any("GET", USERS_PATH)
        if status == 200:
            self.accounts = msgspec.convert(response, Accounts)

    async def ask_provider(self, question: ProviderQuestion) -> ProviderAnswer:
        """Lets one worker pass a login question to the identity provider, and returns the answer."""
        try:
            body = msgspec.json.encode(question)
        except UnicodeEncodeError:
            return ProviderAnswer("refused", "a header is not UTF-8")
        status, response = await self._call_any("POST", PROVIDER_PATH, body)
        if status != 200:
            return ProviderAnswer("unavailable")
        return msgspec.convert(response, ProviderAnswer)

    async def record(self, action: OperatorAction, object: str) -> None:
        """Writes a view, a refusal or a backup to the journal of one worker. Raises Busy."""
        fields = {"what": action.what, "actor": action.actor, "why": action.why, "object": object}
        status, response = await self._call_any("POST", JOURNAL_PATH, json.dumps(fields).encode())
        if status != 200:
            raise Busy(response["title"])

    async def _post_all(self, path: str, fields: Mapping[str, Any]) -> tuple[int, Any]:
        """Posts a change to all workers as a dry run, and then for real if none has refused it."""
        endpoint = find_endpoint("POST", path)

        async def request_change(more: Mapping[str, object]) -> tuple[int, Any]:
            responses = await self._request_all(endpoint, {**fields, **more})
            sockets = group_pairs(zip((item.status for item in responses), self.sockets.values(), strict=True))
            # A worker that has died in the change restarts with the configuration of the others.
            is_made = sockets.keys() - {0} == {200} and not more.get("dry")
            if is_made and self.data_folder is not None:
                await asyncio.to_thread(copy_worker_snapshot, self.data_folder, sockets[200][0].parent)
            refused = [item if item.status else _timed_out(item, is_made) for item in responses if item.status != 200]
            return merge_responses(endpoint, refused or responses)

        status, response = await request_change({"dry": True})
        if status != 200 or fields.get("dry"):
            return status, response
        return await request_change(endpoint.after_dry_run(response) if endpoint.after_dry_run else {})

    async def _post_first(self, path: str, fields: Mapping[str, Any]) -> tuple[int, Any]:
        return await self._request_first(find_endpoint("POST", path), fields)

    async def _request_first(self, endpoint: Endpoint, fields: Mapping[str, Any]) -> tuple[int, Any]:
        item = await self._request_one(next(iter(self.sockets)), endpoint, fields)
        return merge_responses(endpoint, [item if item.status else _timed_out(item)])

    async def _request_all(self, endpoint: Endpoint, fields: Mapping[str, Any]) -> list[MemberResponse]:
        return await asyncio.gather(*(self._request_one(name, endpoint, fields) for name in self.sockets))

    async def _request_any(self, endpoint: Endpoint, fields: Mapping[str, Any], scope: str = "here") -> MemberResponse:
        """The response of the first worker that responds."""
        for name in self.sockets:
            if (item := await self._request_one(name, endpoint, fields, scope)).status:
                return item
        return MemberResponse("", 0)

    async def _request_one(
        self, name: str, endpoint: Endpoint, fields: Mapping[str, Any], scope: str = "here"
    ) -> MemberResponse:
        path, body = encode_request(endpoint, fields)
        response = await call_worker(self.sockets[name], endpoint.method, path, body, _timeout_of(endpoint), scope)
        return MemberResponse(f"worker {name}", *response)

    async def _call_any(self, method: str, path: str, body: bytes = b"") -> tuple[int, Any]:
        for name in self.sockets:
            status, response = await self.request_worker(name, method, path, body)
            if status:
                return status, response
        return 503, problem(503, "C503", NO_WORKER)

    async def request_worker(self, name: str, method: str, path: str, body: bytes = b"") -> tuple[int, Any]:
        """Status and response of one worker, for a path that need not be an endpoint."""
        timeout_s = READ_TIMEOUT_S if method == "GET" else CHANGE_TIMEOUT_S
        return await call_worker(self.sockets[name], method, path, body, timeout_s)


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
        return Site(
            name=self._name,
            call=self._call,
            now=SystemClock().now,
            zone=lambda: self._zone,
            environment=self._environment,
            has_unmask_keys=self._has_unmask_keys,
        )

    async def _query(self, endpoint: Endpoint, fields: Mapping[str, Any], scope: str) -> tuple[int, Any]:
        if endpoint.request is BackupRequest:
            backed_up = await back_up_workers(self._data, fields)
            await self._record_backup(parse_action(cast(BackupRequest, fields), "backup"), backed_up["backup"])
            return 200, backed_up
        return await self._client.request(endpoint, fields, here=scope == "here")

    async def _record_backup(self, action: OperatorAction, folder: str) -> None:
        """Records a backup in the audit log. A failure is only logged, because the backup itself is complete."""
        try:
            await self._record(action, folder)
        except Busy as error:
            log.warning("the backup to %s is not recorded in the audit log: %s", folder, error)

    async def _record(self, action: OperatorAction, object: str) -> None:
        await self._client.record(action, object)

    def _read_accounts(self) -> Accounts:
        return self._client.accounts

    async def _ask_provider(self, question: ProviderQuestion) -> ProviderAnswer:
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
