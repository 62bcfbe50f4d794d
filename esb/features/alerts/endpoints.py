"""The endpoints that list incidents and test a channel."""

from __future__ import annotations

from typing import TypedDict

from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import check_name, parse_action
from esb.admin.request_types import AlertsRequest, TestAlertRequest
from esb.errors import describe
from esb.features.alerts.channels import NotSent, send_notification
from esb.features.alerts.notification import describe_test
from esb.features.alerts.records import IncidentJson, incident_json, read_incidents


class AlertList(TypedDict):
    incidents: list[IncidentJson]
    watched: list[str]


class ChannelTested(TypedDict):
    channel: str
    ok: bool
    said: str


async def list_alerts(control: ControlBus, request: AlertsRequest) -> AlertList:
    """The open incidents, the newest first; with `all` the resolved ones too."""
    incidents = await read_incidents(control.query)
    shown = [item for item in incidents if item.resolved is None or item.unsent or request.get("all")]
    return {"incidents": [incident_json(item) for item in shown], "watched": sorted(control.config.alerts)}


async def send_test(control: ControlBus, request: TestAlertRequest) -> ChannelTested:
    """Sends a test notification from the running bus, with its secrets and over its network."""
    bus, config, now = control.require_bus(), control.config, control.current_time
    name = check_name("channel", request["channel"], config.channels)
    await control.record_action(parse_action(request, "test"), f"notify {name}")
    try:
        notification = describe_test(name, config, now)
        await send_notification(notification, config.channels[name], bus.services.secrets, config.folder, now)
    except NotSent as error:
        return {"channel": name, "ok": False, "said": describe(error)}
    return {"channel": name, "ok": True, "said": "the notification was accepted"}
