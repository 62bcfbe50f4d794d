"""The control bus: what an operator reads and does. It is the same for a running and a stopped bus, over HTTP and from
the command line."""

from __future__ import annotations

import asyncio
import base64
import logging
import shutil
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from time import time
from typing import Any, TypeVar, get_args

from esb.admin.access.redactor import Redactor, masking_redactor, open_redactor
from esb.admin.alerts.records import channel_problems, incident_json, read_incidents
from esb.admin.held.dead_letter_commands import DeadLetterCommands
from esb.admin.held.dead_letter_details import PREVIEW_BYTES, DeadLetterDetails
from esb.admin.held.failing_step import replay_to_failure
from esb.admin.messages.backlog import Backlog
from esb.admin.messages.next_steps import journey_next_step
from esb.admin.messages.past_configs import LoadedConfig, PastConfigs
from esb.admin.messages.sent_view import describe_sent
from esb.admin.messages.waiting_reasons import halt_json, last_error_text
from esb.admin.monitoring.cluster_status import count_lost_queues, dead_node_problems, list_node_states, polling_nodes
from esb.admin.monitoring.route_activity import list_route_recipients, read_activity
from esb.admin.monitoring.subscription_lag import list_lag, overdue_problems
from esb.admin.operation.backup import describe_backup, parse_folder
from esb.admin.request_parsing import (
    BadRequest,
    BusNotRunning,
    check_name,
    parse_action,
    parse_cut,
    parse_integer,
    parse_limit,
    parse_time,
)
from esb.admin.serializers import body_json, decode_decision, format_time, message_json, to_plain, with_whole_size
from esb.admin.store_access import StoreAccess
from esb.config.locations import rejection_reason
from esb.config.model import Config, RouteSpec, TargetSpec
from esb.config.tools.body_encoding import named_encoding
from esb.delivery.flow_control import BY_OPENING_HOURS
from esb.errors import EsbError
from esb.ingress.source_runner import SourceState
from esb.plugin.interfaces import Incoming
from esb.redaction import mask
from esb.routing.content_router import Router
from esb.routing.shadow_comparison import compared_targets
from esb.runtime.bus import Bus
from esb.runtime.target_probe import diagnose_target
from esb.store import DeadLetterRecord, OperatorAction
from esb.store.operator import dead_letter_queries, dead_letters, message_queries, waiting_queries
from esb.store.operator.message_queries import MessageRow
from esb.store.operator.route_figures import AcceptedCounter
from esb.store.outbox import accounting, engine_queries, repairs, sent_records, shadow_answers
from esb.store.quality import field_profile
from esb.store.records import MessageState

T = TypeVar("T")


class ControlBus:
    """The handlers of most endpoints. `bus` is None when the bus is stopped. Changes raise BusNotRunning where `access`
    is read-only."""

    def __init__(self, config: Config, access: StoreAccess, bus: Bus | None) -> None:
        self._offline_config = config
        self.bus = bus
        self.dead_letters = DeadLetterCommands(
            access,
            DeadLetterDetails(access, self._bytes_at_failure, self._named_encoding),
            self._wake_lanes,
            self.redactor,
        )
        self.access = access
        self.query = access.query
        self.accepted = AcceptedCounter()
        self._routers: dict[tuple[str, str], Router | None] = {}
        self._loaded: dict[str, LoadedConfig] = {}
        self._derived: tuple[Config, dict[object, Any]] = (config, {})

    @property
    def config(self) -> Config:
        """The running configuration, or the one on disk for a stopped bus."""
        return self._offline_config if self.bus is None else self.bus.config

    @property
    def current_time(self) -> float:
        """The time by the clock of the bus, where it runs."""
        return time() if self.bus is None else self.bus.clock.now()

    @property
    def backlog(self) -> Backlog:
        """The backlog by the current configuration."""
        return Backlog(self.config, self.access, self.bus)

    def derive(self, build: Callable[[Config], T]) -> T:
        """The result of a pure function of the configuration, kept until that changes. Callers must not change it."""
        known = self._known_results()
        if build not in known:
            known[build] = build(self.config)
        result: T = known[build]
        return result

    async def remember(self, name: str, build: Callable[[], Awaitable[T]]) -> T:
        """Like `derive`, for a result that has to be awaited."""
        known = self._known_results()
        if name not in known:
            known[name] = await build()
        result: T = known[name]
        return result

    def _known_results(self) -> dict[object, Any]:
        if self._derived[0] is not self.config:
            self._derived = (self.config, {})
        return self._derived[1]

    async def redactor(self, request: Mapping[str, Any], object: str) -> Redactor:
        """The redactor for a response about this object."""
        return await open_redactor(self.config, self.access, request, object)

    def _wake_lanes(self, targets: Iterable[str] | None) -> None:
        if self.bus is not None:
            self.bus.outbound.wake(targets)

    def _named_encoding(self, route: str, target: str) -> str:
        return named_encoding(self.config, route, target)

    async def _bytes_at_failure(self, record: DeadLetterRecord, data: bytes) -> bytes | None:
        return None if self.bus is None else await replay_to_failure(self.bus, record, data)

    # Reading

    async def health(self, request: Mapping[str, Any]) -> Any:
        """Whether the process is alive."""
        return {"state": "up", "bus": self.config.bus.name}

    async def ready(self, request: Mapping[str, Any]) -> Any:
        """Whether everything in the configuration runs; "degraded" with the reasons when something does not. A dead
        node is reported too, but leaves this one ready."""
        problems = self._problems()
        return {"state": "degraded" if problems else "ready", "problems": [*problems, *dead_node_problems(self.bus)]}

    def _problems(self) -> list[dict[str, str]]:
        if self.bus is None:
            return [{"component": "bus", "state": "down", "reason": "it is not running"}]
        healths = self.bus.services.healths.items()
        problems = [
            {"component": name, "state": item.state, "reason": item.reason}
            for name, item in healths
            if item.state != "up"
        ]
        if self.bus.store.refusal:
            problems.append({"component": "store", "state": "down", "reason": str(self.bus.store.refusal)})
        if self.bus.canary.trial is not None and self.bus.canary.trial.alarm:
            problems.append({"component": "canary", "state": "degraded", "reason": self.bus.canary.trial.alarm})
        return problems

    async def _drift_problems(self) -> list[dict[str, str]]:
        """Routes whose messages differ from the usual ones. The bus stays ready."""
        drift = await self.query(field_profile.read_news)
        do = "esb quality"
        return [
            {"component": f"drift.{route}", "state": "degraded", "reason": f"{'; '.join(news)}: {do}"}
            for route, news in drift.items()
        ]

    async def _disk_config_problems(self) -> list[dict[str, str]]:
        """Why the configuration on disk is not the running one. The bus stays ready."""
        remark = rejection_reason if self.bus is None else self.bus.files_notice.text_for
        reason = await asyncio.to_thread(remark, self.config.file)
        alarm = "" if self.bus is None else self.bus.alarm
        reasons = {"table": reason, "approval": alarm}
        return [{"component": name, "state": "degraded", "reason": text} for name, text in reasons.items() if text]

    def _maintenance_problems(self) -> list[dict[str, str]]:
        """Background tasks of the bus that fail."""
        errors = {} if self.bus is None else self.bus.maintenance.errors
        return [
            {"component": "upkeep", "state": "degraded", "reason": f"{name}: {why}"} for name, why in errors.items()
        ]

    def _canary_figures(self) -> dict[str, Any] | None:
        """The state and the figures of the canary; `esb canary status` has the details."""
        trial = None if self.bus is None else self.bus.canary.trial
        return None if trial is None else {"table": trial.config.hash, "state": trial.state, **trial.evidence.counts}

    async def status(self, request: Mapping[str, Any]) -> Any:
        """Routes, targets, the backlog, dead letters and problems."""
        figures = {item.target: item for item in await self.query(message_queries.targets)}
        totals = {item.route: item for item in await self.query(message_queries.routes)}
        pauses = {(item.scope, item.name): item.reason for item in await self.query(engine_queries.pauses)}
        retries = await self.query(waiting_queries.retrying)
        halts, repaired = await self.backlog.read_halts(), await self.query(repairs.read_counts)
        overdue = await overdue_problems(self.config, self.query, self.current_time)
        activity = await read_activity(self.config, self.query, self.bus, self.current_time)
        incidents = await read_incidents(self.query)
        running = self.bus is not None
        problems = [*self._problems(), *dead_node_problems(self.bus)] if running else []
        return {
            "bus": self.config.bus.name,
            "running": running,
            "started": None if self.bus is None else format_time(self.bus.started),
            "accepting": self.bus is not None and self.bus.accepting,
            "table": str(self.config.file),
            "hash": self.config.hash,
            "problems": [
                *problems,
                *self._maintenance_problems(),
                *overdue,
                *await self._disk_config_problems(),
                *await self._drift_problems(),
                *channel_problems(incidents),
            ],
            "alerts": [incident_json(item) for item in incidents if item.resolved is None],
            "totals_balance": await self.query(accounting.totals_balance),
            "nodes": list_node_states(self.bus),
            "queues_gone": count_lost_queues(self.bus),
            "canary": self._canary_figures(),
            "log_lines_lost": _count_lost_log_lines() if running else 0,
            "disk_free": shutil.disk_usage(self.config.data_folder).free,
            "probes": self._probe_results(),
            "connections": self._connection_figures(),
            "routes": self._list_routes(totals, pauses, activity, repaired),
            "targets": [
                {
                    **self._target_status(name, figures.get(name), pauses),
                    **self._failure_status(name, pauses, retries),
                    "halt": halt_json(name, halts.get(name)),
                }
                for name in self._target_names(figures)
            ],
            "rounds": await self.backlog.list_open_groups(),
            "subscriptions": await list_lag(self.config, self.query, self.bus),
            "compared": await self._comparison_figures(),
            "held": [
                {"name": name, **counts}
                for name, counts in (await self.query(dead_letter_queries.count_held_messages)).items()
            ],
        }

    async def _comparison_figures(self) -> list[dict[str, Any]]:
        """How many responses of new targets differ; `esb compare` has the details."""
        known = await self.query(shadow_answers.read_totals)
        return [{"name": name, **known[name]} for name in compared_targets(self.config) if name in known]

    def _connection_figures(self) -> list[dict[str, Any]]:
        """The open connections of each source and target that counts them."""
        if self.bus is None:
            return []
        services = self.bus.services
        counts = sorted(services.open_connections.items())
        return [{"name": name, "open": count} for name, count in counts if count or name in services.healths]

    def _probe_results(self) -> list[dict[str, Any]]:
        """The last result of each probe that this process runs."""
        results = {} if self.bus is None else self.bus.probes
        return [
            {"name": name, "ok": not item.failures, "last": format_time(item.at), "failures": list(item.failures)}
            for name, item in results.items()
        ]

    def _target_names(self, figures: Mapping[str, Any]) -> list[str]:
        known = [*self.config.targets, *self.config.absent_targets]
        return [*known, *(name for name in figures if name not in known)]

    def _list_routes(
        self,
        totals: Mapping[str, message_queries.RouteFigures],
        pauses: Mapping[Any, str],
        activity: Mapping[str, Mapping[str, Any]],
        repaired: Mapping[str, Any],
    ) -> list[dict[str, Any]]:
        config, sources, recipients = self.config, self._sources_by_route(), self.derive(list_route_recipients)
        is_clustered = self.bus is not None and self.bus.cluster.membership.is_clustered
        return [
            {
                "name": name,
                "about": spec.about,
                "owner": spec.owner,
                "contact": spec.contact,
                "runbook": spec.runbook,
                "review_by": spec.review_by,
                "accepted": totals[name].came if name in totals else 0,
                "open": totals[name].open if name in totals else 0,
                "states": dict(totals[name].closed) if name in totals else {},
                "paused": self._pause_reason(spec, pauses.get(("route", name)), sources.get(name, ())),
                "stopped": config.stopped_routes.get(name, ""),
                "polled_by": polling_nodes(self.bus, sources.get(name, ())) if is_clustered else [],
                **activity.get(name, {}),
                "to": list(recipients[name]),
                "repaired": repaired.get(name, {}),
            }
            for name, spec in config.routes.items()
        ]

    def _sources_by_route(self) -> Mapping[str, Sequence[SourceState]]:
        found: dict[str, list[SourceState]] = {}
        for state in () if self.bus is None else self.bus.inbound.sources:
            found.setdefault(state.route.name, []).append(state)
        return found

    def _pause_reason(self, spec: RouteSpec, stored: str | None, states: Sequence[SourceState]) -> str:
        """Why a route accepts nothing; "" while it does."""
        if states:
            return states[0].paused or states[0].closed_reason
        return spec.off or stored or spec.paused or ""

    def _target_status(
        self, name: str, figures: message_queries.TargetFigures | None, pauses: Mapping[Any, str]
    ) -> dict[str, Any]:
        spec = self.config.targets.get(name)
        lane = self.bus.outbound.lanes.get(name) if self.bus is not None else None
        pause = None if lane is None else lane.flow.pause
        paused = pauses.get(("target", name), "") if pause is None else pause.reason
        return {
            "name": name,
            "about": "" if spec is None else spec.about,
            "owner": "" if spec is None else spec.owner,
            "delivered": 0 if figures is None else figures.delivered,
            "waiting": 0 if figures is None else figures.waiting,
            "in_broker": 0 if figures is None else figures.forwarded,
            "parked": 0 if figures is None else figures.parked,
            "dead": 0 if figures is None else figures.dead,
            "oldest": None if figures is None or figures.oldest is None else format_time(figures.oldest),
            "paused": paused or (spec.off if spec is not None and spec.off else ""),
            "stopped": self.config.absent_targets.get(name, ""),
            "gone": spec is None and name not in self.config.absent_targets,
        }

    def _failure_status(
        self, name: str, pauses: Mapping[Any, str], retries: Mapping[str, tuple[int, message_queries.AttemptRow | None]]
    ) -> dict[str, Any]:
        """The last error of a target with deliveries to retry; "" while it is paused, which has its own reason."""
        lane = self.bus.outbound.lanes.get(name) if self.bus is not None else None
        paused = ("target", name) in pauses if lane is None else lane.flow.pause is not None
        count, last = retries.get(name, (0, None))
        error = "" if lane is None else mask(lane.flow.failure_summary)
        if not error and last is not None:
            error = f"{last.code} {last_error_text(last)}"
        if error and lane is not None and lane.outcomes.outage.is_open:
            error += " (circuit open)"
        return {"retrying": count, "failing": "" if paused else error}

    async def check_accounting(self, request: Mapping[str, Any]) -> Any:
        """The accounting check: every figure is counted again."""
        books = await self.query(accounting.check_accounting_now)
        return {
            "balanced": books.balanced,
            "differences": list(books.differences),
            "books": [
                {
                    "book": item.book, "name": item.name, "came": item.came, "closed": item.closed, "left": item.left,
                    "entries": dict(item.entries),
                }
                for item in books.sums
            ],
        }  # fmt: skip

    async def list_messages(self, request: Mapping[str, Any]) -> Any:
        """The newest messages, by route, state, time or business key."""
        await self.check_known("route", request.get("route"))
        if request.get("state"):
            check_name("state", request["state"], get_args(MessageState))
        rows = await self.query(
            message_queries.messages,
            route=request.get("route"),
            state=request.get("state"),
            since=parse_time(request.get("since")),
            key=str(request.get("key") or "") or None,
            table=str(request.get("table") or "") or None,
            limit=parse_limit(request, 100),
            after=parse_integer(request.get("after")),
        )
        redactor = await self.redactor({}, "")
        rows = self.findable_by(rows, str(request.get("key") or ""), request)
        return {"messages": [message_json(row, redactor) for row in rows]}

    def findable_by(self, rows: list[MessageRow], key: str, request: Mapping[str, Any]) -> list[MessageRow]:
        """Of the messages with a key, those that the caller may find by it: a user who has signed in must not try out
        hidden values."""
        if not key or not request.get("actor"):
            return rows
        redactor = Redactor(self.config)
        return [row for row in rows if row.uid == key or redactor.shows_key(row.route, row.keys, key)]

    async def check_known(self, kind: str, name: Any) -> None:
        """Raises UnknownName for a route or target that is neither in the configuration nor in the store."""
        if not name or str(name) in (self.config.routes if kind == "route" else self.config.targets):
            return
        if kind == "route":
            stored = {item.route for item in await self.query(message_queries.routes)}
            check_name(kind, name, {*self.config.routes, *stored})
        else:
            stored = {item.target for item in await self.query(message_queries.targets)}
            check_name(kind, name, {*self.config.targets, *self.config.absent_targets, *stored})

    @property
    def past_configs(self) -> PastConfigs:
        """The configurations that stored messages refer to."""
        return PastConfigs(self.config, self.access, self.bus, self._routers, self._loaded)

    async def show_message(self, request: Mapping[str, Any]) -> Any:
        """One message with all its deliveries, by its id or the id of a delivery."""
        journey = await self.past_configs.read_journey(request)
        halts = await self.backlog.read_halts()
        cut = parse_cut(request) if request.get("body") else PREVIEW_BYTES
        body = await self.access.read_shown(journey.body, journey.body_file, cut)
        redactor = (await self.redactor(request, f"message {journey.message.uid}")).with_message(body, journey.media)
        sent = await self.query(sent_records.read_records, journey.message.row)
        response = {
            **message_json(journey.message, redactor),
            "caller": journey.caller,
            "headers": redactor.redact_fields(journey.headers),
            "source": redactor.redact_source(journey.source),
            "table": journey.config_hash,
            "trace": redactor.redact_decisions(decode_decision(journey.trace)),
            "cases": to_plain(await self.past_configs.recall_cases(journey)),
            "parent": journey.parent,
            "parts": dict(journey.parts),
            "handed": [message_json(row, redactor) for row in journey.handed],
            "edited": journey.edited is not None,
            "edits": await self._list_edits(journey),
            "media": journey.media,
            "deliveries": [
                await self.backlog.describe_delivery(row, halts, redactor)
                | await describe_sent(self.access, row, sent.get(row.row), redactor, cut)
                for row in journey.deliveries
            ],
            "waits": self.backlog.message_wait(journey.message),
            "next": journey_next_step(journey),
        }
        if request.get("body"):
            response["body"] = with_whole_size(
                await redactor.redact_body(body, journey.media, cut), journey.message.size
            )
        return response

    async def _list_edits(self, journey: message_queries.Journey) -> list[dict[str, str]]:
        """Who has edited the message, or its delivery to a `target`, the oldest edit first."""
        if journey.edited is None and not any(row.edited for row in journey.deliveries):
            return []  # the journal has no index
        uid = journey.message.uid
        targets = {f"message {uid}": "", **{f"delivery {row.id}": row.target for row in journey.deliveries}}
        return [
            {"at": format_time(row.at), "by": row.actor, "why": row.why, "target": targets[row.object]}
            for row in reversed(await self.query(message_queries.actions, what="edit", text=uid))
            if row.object in targets
        ]

    async def list_waiting(self, request: Mapping[str, Any]) -> Any:
        """The backlog, the oldest first: why, since when, until when, and what to do."""
        await self.check_known("route", request.get("route"))
        await self.check_known("target", request.get("target"))
        return await self.backlog.list_waiting(request)

    async def list_actions(self, request: Mapping[str, Any]) -> Any:
        """The actions of operators, the newest first."""
        rows = await self.query(
            message_queries.actions,
            parse_limit(request, 100),
            actor=request.get("who") or None,
            what=request.get("what") or None,
            text=request.get("q") or None,
            since=parse_time(request.get("since")),
            until=parse_time(request.get("until")),
        )
        return {
            "actions": [
                {"at": format_time(row.at), "actor": row.actor, "what": row.what, "object": row.object, "why": row.why}
                for row in rows
            ]
        }

    def node_name(self, node: str) -> str:
        """The display name of a node by the id of its store; "" is this node."""
        name = node or self.access.node
        if self.bus is None:
            return name
        return self.bus.cluster.membership.member_list.name_of(name)

    async def record_action(self, action: OperatorAction, object: str) -> None:
        """Writes the action of an operator to the journal."""
        await self.access.commit(lambda transaction: dead_letters.log_action(transaction, action, object))

    # Changing

    def require_bus(self) -> Bus:
        """The running bus. Raises BusNotRunning."""
        if self.bus is None:
            raise BusNotRunning("the bus is not running")
        return self.bus

    async def retry_now(self, request: Mapping[str, Any]) -> Any:
        """Makes every delivery of a target due that waits for its next attempt."""
        target = str(request["target"])
        check_name("target", target, self.config.targets)
        count = await self.access.commit(
            lambda transaction: dead_letters.retry_now(transaction, target, 1_000_000, parse_action(request, "now"))
        )
        self._wake_lanes([target])
        halt = halt_json(target, (await self.backlog.read_halts()).get(target))
        command = f"esb waiting --target {target}" if halt is None else halt["type"]
        return {"now": count, "halt": halt, "next": command}

    async def reclaim(self, request: Mapping[str, Any]) -> Any:
        """Makes deliveries due again that the broker had for a target, with the same ids. The target may have left the
        configuration."""
        bus = self.require_bus()
        if not bus.cluster.node.is_clustered:
            raise BadRequest("this bus runs without a broker: no deliveries are in one")
        target = check_name("target", request["target"], {*self.config.targets, *bus.cluster.node.removed_targets})
        count = await bus.cluster.node.reclaim(target)
        await self.record_action(parse_action(request, "reclaim"), f"target {target}")
        return {"reclaimed": count, "next": f"esb waiting --target {target}"}

    async def pause(self, request: Mapping[str, Any]) -> Any:
        """Pauses a target or a route, with the reason."""
        bus, (scope, name) = self.require_bus(), self._parse_scope(request)
        if not request.get("reason"):
            raise BadRequest("a pause needs a reason")
        if scope == "route" and not self.config.routes[name].sources:
            raise BadRequest(f"route {name} has no source: pause the routes that send to it")
        until = parse_time(request.get("until"))
        await bus.pauses.pause(scope, name, str(request["reason"]), until=until, by=str(request.get("actor", "")))
        return {"paused": f"{scope} {name}", "next": f"esb resume {scope} {name}"}

    async def resume(self, request: Mapping[str, Any]) -> Any:
        """Ends a pause."""
        bus, (scope, name) = self.require_bus(), self._parse_scope(request)
        if scope in ("target", "route") and (off := self._find_spec(scope, name).off):
            raise BadRequest(f"{scope} {name} is off in the configuration ({off}): remove off, then esb plan")
        pause = bus.outbound.lanes[name].flow.pause if scope == "target" and name in bus.outbound.lanes else None
        if pause is not None and pause.by == BY_OPENING_HOURS:
            hint = "it resumes when the window opens; to send sooner change the window, then esb plan"
            raise BadRequest(f"target {name} is {pause.reason}: {hint}")
        await bus.pauses.resume(scope, name, by=str(request.get("actor", "")))
        return {"resumed": f"{scope} {name}".rstrip(), "next": "esb status"}

    def _find_spec(self, scope: str, name: str) -> RouteSpec | TargetSpec:
        return self.config.routes[name] if scope == "route" else self.config.targets[name]

    def _parse_scope(self, request: Mapping[str, Any]) -> tuple[str, str]:
        scope, name = str(request["scope"]), str(request.get("name", ""))
        known: Mapping[str, Any] = {
            "target": self.config.targets, "route": self.config.routes, "clock": {"": None}, "bus": {"": None}
        }  # fmt: skip
        if scope not in known:
            raise BadRequest(f"{scope!r:.20} is not valid here; write one of {', '.join(known)}")
        return scope, check_name(scope, name, known[scope])

    async def back_up(self, request: Mapping[str, Any]) -> Any:
        """Copies the store, as of one moment and with all bodies, into a new folder."""
        folder = parse_folder(request)
        await self.access.copy_to(folder)
        await self.record_action(parse_action(request, "backup"), str(folder))
        return describe_backup(folder)

    async def probe(self, request: Mapping[str, Any]) -> Any:
        """Connects to a target and logs in; sends no message."""
        bus, name = self.require_bus(), check_name("target", request["target"], self.config.targets)
        spec = self.config.targets[name]
        _, last = (await self.query(waiting_queries.retrying)).get(name, (0, None))
        last_error = "" if last is None else f"{last.code} {last_error_text(last)}"
        reachable, text = await diagnose_target(spec, bus.services, last_error)
        return {"target": name, "ok": reachable, "said": text}

    async def inject(self, request: Mapping[str, Any]) -> Any:
        """Hands a message to a route as its source would. With an `actor` it is recorded, and the reply is masked."""
        bus, route = self.require_bus(), check_name("route", request["route"], self.config.routes)
        bus.pauses.refuse_after_restore(route)
        headers = {str(name): str(value) for name, value in dict(request.get("headers") or {}).items()}
        body = base64.b64decode(str(request.get("body", "")))
        about = {"name": str(request.get("name", "")), "path": {}, "query": {}}
        if request.get("actor"):
            await self.record_action(parse_action(request, "send"), f"route {route}")
        accepted = await bus.inbound.inject(route, Incoming(body=body, headers=headers, about=about))
        reply = accepted.reply
        answer = None if reply is None else body_json(reply.body)
        if reply is not None and (request.get("withhold") or request.get("actor")):
            answer = await masking_redactor(self.config, request).with_body(body).redact_body(reply.body)
        return {
            "id": accepted.id,
            "duplicate": accepted.duplicate,
            "reply": None if reply is None else {"status": reply.status, "body": answer},
            "next": f"esb messages show {accepted.id}",
        }

    async def drain(self, request: Mapping[str, Any]) -> Any:
        """Closes the sources and waits for what is in progress. The process goes on and answers requests."""
        bus = self.require_bus()
        with suppress(EsbError):  # a bus with a full disk can be drained too
            await self.record_action(parse_action(request, "drain"), "bus")
        done = await bus.drain()
        return {"drained": done, "next": "esb status"}


def _count_lost_log_lines() -> int:
    """Log lines of this process that its handlers could not write."""
    return sum(getattr(handler, "lost_lines", 0) for handler in logging.getLogger().handlers)
