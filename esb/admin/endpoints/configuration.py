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
from esb.features.canary.endpoints import canary_status, promote_canary, start_canary, undo_canary
from esb.features.shadow.endpoints import list_comparisons, reset_comparison

CONFIGURATION_ENDPOINTS: Final = (
    Endpoint(
        method="GET",
        path="/config",
        about="The running configuration: its hash, its files, and the rules for changing it",
        handler=show_config,
        scope=scopes.SEE_CONFIG,
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/config/text",
        role="admin",
        about="The running configuration with all defaults and the origin of each value, masked",
        handler=show_config_text,
        request=requests.ConfigTextRequest,
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/config/route",
        about="Sources, steps, cases and settings of a running route",
        handler=show_route,
        scope=scopes.SEE_ROUTE,
        request=requests.Named,
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/config/target",
        about="Address, steps, routes and settings of a running target",
        handler=show_target,
        scope=scopes.SEE_TARGET,
        request=requests.Named,
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/config/earlier",
        role="admin",
        about="What a rollback to the configuration with this hash would change",
        handler=compare_earlier,
        request=requests.EarlierRequest,
        is_local=True,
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
        is_local=True,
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
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/apply",
        role="admin",
        about="Applies the configuration on disk to the running bus, if it is the one that was planned",
        handler=apply_plan,
        scope=scopes.APPLY_CHANGE,
        request=requests.ApplyRequest,
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/approve",
        role="admin",
        about="Signs a plan with a key of [bus] approvers",
        handler=approve_plan,
        scope=scopes.APPROVE_CHANGE,
        request=requests.ApproveRequest,
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/reload",
        role="admin",
        about='Applies the configuration on disk without a plan, where [bus] reload = "watch"',
        handler=reload_config,
        request=requests.ChangeRequest,
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/rollback",
        role="admin",
        about="Goes back to a previous configuration",
        handler=roll_back_config,
        request=requests.SwitchRequest,
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/compared",
        payloads="partly",
        payload_field="example",
        about="The differences between the responses of new and old targets",
        handler=list_comparisons,
        request=requests.ComparedRequest,
    ),
    Endpoint(
        method="POST",
        path="/compared/forget",
        about="Resets the counters of a compared target",
        handler=reset_comparison,
        request=requests.TargetAction,
    ),
    Endpoint(
        method="GET",
        path="/canary",
        payloads="partly",
        payload_field="details",
        about="The configuration that is being tested, and the results",
        handler=canary_status,
        request=requests.Withholding,
    ),
    Endpoint(
        method="POST",
        path="/canary/start",
        role="admin",
        about="Starts the test of the configuration that [bus] canary names",
        handler=start_canary,
        request=requests.SwitchRequest,
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/canary/undo",
        role="admin",
        about="Ends the test: the running configuration plans all messages again, on every node",
        handler=undo_canary,
        request=requests.Action,
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/canary/promote",
        role="admin",
        about="Applies the tested configuration; with proven only if esb may do that by itself and the "
        "test is complete",
        handler=promote_canary,
        request=requests.PromoteRequest,
        is_local=True,
    ),
)
