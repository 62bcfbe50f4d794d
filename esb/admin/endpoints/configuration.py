"""Endpoints that show, try and change the configuration."""

from __future__ import annotations

from typing import Final

from esb.admin import request_types as requests
from esb.admin.changes.config_versions import (
    apply_plan,
    approve_plan,
    list_versions,
    reload_config,
    replan_deliveries,
    roll_back_config,
)
from esb.admin.changes.config_view import compare_earlier, show_config, show_config_text, show_route, show_target
from esb.admin.changes.plan_process import show_plan
from esb.admin.endpoints import scopes
from esb.admin.endpoints.endpoint import Endpoint

CONFIGURATION_ENDPOINTS: Final = (
    Endpoint(
        method="GET",
        path="/config",
        about="The running configuration: its hash, its files, and the rules for changing it",
        handler=show_config,
        scope=scopes.SEE_CONFIG,
        ask="one",
    ),
    Endpoint(
        method="GET",
        path="/config/text",
        role="admin",
        about="The running configuration with all defaults and the origin of each value, masked",
        handler=show_config_text,
        request=requests.ConfigTextRequest,
        ask="one",
    ),
    Endpoint(
        method="GET",
        path="/config/route",
        about="Sources, steps, cases and settings of a running route",
        handler=show_route,
        scope=scopes.SEE_ROUTE,
        request=requests.Named,
        ask="one",
    ),
    Endpoint(
        method="GET",
        path="/config/target",
        about="Address, steps, routes and settings of a running target",
        handler=show_target,
        scope=scopes.SEE_TARGET,
        request=requests.Named,
        ask="one",
    ),
    Endpoint(
        method="GET",
        path="/config/earlier",
        role="admin",
        about="What a rollback to the configuration with this hash would change",
        handler=compare_earlier,
        request=requests.EarlierRequest,
        ask="one",
    ),
    Endpoint(
        method="GET",
        path="/plan",
        role="admin",
        payloads="partly",
        payload_field="details",
        about="What the configuration on disk would change; move is OLD=NEW, several with commas between them",
        handler=show_plan,
        scope=scopes.SEE_CHANGE,
        request=requests.PlanRequest,
        ask="one",
        is_slow=True,
    ),
    Endpoint(
        method="POST",
        path="/replan",
        role="admin",
        about="Replaces the outputs of waiting deliveries",
        handler=replan_deliveries,
        request=requests.OutputsRequest,
    ),
    Endpoint(
        method="GET",
        path="/history",
        about="The configurations that have run: who applied them, when and why",
        handler=list_versions,
        scope=scopes.SEE_HISTORY,
        request=requests.Limited,
        ask="one",
    ),
    Endpoint(
        method="POST",
        path="/apply",
        role="admin",
        about="Applies the configuration on disk to the running bus, if it is the one that was planned",
        handler=apply_plan,
        scope=scopes.APPLY_CHANGE,
        request=requests.ApplyRequest,
        ask="all_or_none",
        after_dry_run=lambda tried: {"probe": False},
    ),
    Endpoint(
        method="POST",
        path="/approve",
        role="admin",
        about="Signs a plan with a key of [bus] approvers",
        handler=approve_plan,
        scope=scopes.APPROVE_CHANGE,
        request=requests.ApproveRequest,
        ask="workers",
    ),
    Endpoint(
        method="POST",
        path="/reload",
        role="admin",
        about='Applies the configuration on disk without a plan, where [bus] reload = "watch"',
        handler=reload_config,
        request=requests.ReloadRequest,
        ask="all_or_none",
    ),
    Endpoint(
        method="POST",
        path="/rollback",
        role="admin",
        about="Goes back to a previous configuration",
        handler=roll_back_config,
        request=requests.RollbackRequest,
        ask="all_or_none",
        after_dry_run=lambda tried: {"table": tried.get("earlier")},
    ),
)
