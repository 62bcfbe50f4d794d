"""The endpoints that list incidents and test a channel."""

from typing import TypedDict

from esb.admin.access.own_entries import shows_incident
from esb.admin.access.route_scope import Fields, Limit, RouteScope
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import NO_PREVIEW, get, post
from esb.admin.monitoring.bus_status import IncidentJson
from esb.admin.request_parsing import check_name, parse_action
from esb.admin.request_types import Action, Flag
from esb.errors import describe
from esb.features.alerts.channels import NotSent, send_notification
from esb.features.alerts.notification import describe_test
from esb.features.alerts.records import incident_json, read_incidents


class AlertsRequest(TypedDict, total=False):
    """A request for the open incidents. `all` adds the resolved ones."""

    all: Flag | None


class TestAlertRequest(Action):
    """A request to send a test notification to a channel."""

    channel: str


class AlertList(TypedDict):
    """The incidents, the names of the configured alerts (`watched`), and those of the channels."""

    incidents: list[IncidentJson]
    watched: list[str]
    channels: list[str]


class ChannelTested(TypedDict):
    """The result of a test notification. `said` has the reason for a failure."""

    channel: str
    ok: bool
    said: str


async def _keep_own(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Reduces a response to the incidents and alerts of the routes that the user may see."""
    incidents = [{**item, "also": []} for item in response["incidents"] if shows_incident(limit, item)]
    watched = [
        name
        for name, alert in limit.control.config.alerts.items()
        if any(map(alert.spec.covers_route, limit.routes)) or any(map(limit.shows_target, alert.spec.targets))
    ]
    return {"incidents": incidents, "watched": sorted(watched), "channels": []}


@get("/alerts", scope=RouteScope(("see",), keep=_keep_own))
async def list_alerts(control: ControlBus, request: AlertsRequest) -> AlertList:
    """The open incidents, the newest first; with `all` the resolved ones too."""
    incidents = await read_incidents(control.query)
    shown = [item for item in incidents if item.resolved is None or item.unsent or request.get("all")]
    return {
        "incidents": [incident_json(item) for item in shown],
        "watched": sorted(control.config.alerts),
        "channels": sorted(control.config.channels),
    }


@post("/alerts/test", seen=NO_PREVIEW, ask="one")
async def send_test(control: ControlBus, request: TestAlertRequest) -> ChannelTested:
    """Sends a test notification from the running bus, with its secrets and over its network."""
    bus = control.require_bus()
    config = control.config
    now = control.current_time
    name = check_name("channel", request["channel"], config.channels)
    await control.record_action(parse_action(request, "test"), f"notify {name}")
    try:
        notification = describe_test(name, config, now)
        await send_notification(notification, config.channels[name], bus.services.secrets, config.folder, now)
    except NotSent as error:
        return {"channel": name, "ok": False, "said": describe(error)}
    return {"channel": name, "ok": True, "said": "the notification was accepted"}
