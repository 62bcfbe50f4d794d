"""Endpoints that show, try and change the configuration."""

from __future__ import annotations

from typing import Final

from esb.admin.changes.canary import canary_status, promote_canary, start_canary, undo_canary
from esb.admin.changes.config_versions import (
    apply_plan,
    approve_plan,
    list_versions,
    reload_config,
    replan_deliveries,
    roll_back_config,
)
from esb.admin.changes.shadow_comparison import list_comparisons, reset_comparison
from esb.admin.endpoints.endpoint import Endpoint, LateHandler, Parameter
from esb.admin.endpoints.parameters import (
    ACTOR_FIELDS,
    COUNT,
    LIMIT,
    NAME,
    TEXT,
    TEXT_MAP,
    body_parameters,
)

CONFIGURATION_ENDPOINTS: Final = (
    Endpoint(
        method="GET",
        path="/config",
        about="The running configuration: its hash, its files, and the rules for changing it",
        handler=LateHandler("changes.config_view:show_config"),
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/config/text",
        role="admin",
        about="The running configuration with all defaults and the origin of each value, masked",
        handler=LateHandler("changes.config_view:show_config_text"),
        parameters=(Parameter("filter", "query", TEXT), Parameter("offset", "query", {"type": "integer"}), LIMIT),
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/config/route",
        about="Sources, steps, cases and settings of a running route",
        handler=LateHandler("changes.config_view:show_route"),
        parameters=(NAME,),
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/config/target",
        about="Address, steps, routes and settings of a running target",
        handler=LateHandler("changes.config_view:show_target"),
        parameters=(NAME,),
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/config/earlier",
        role="admin",
        about="What a rollback to the configuration with this hash would change",
        handler=LateHandler("changes.config_view:compare_earlier"),
        parameters=(Parameter("table", "query", TEXT, True),),
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/plan",
        role="admin",
        payloads="partly",
        payload_field="details",
        about="What the configuration on disk would change; move is OLD=NEW, several with commas between them",
        handler=LateHandler("changes.plan_process:show_plan"),
        parameters=(Parameter("last", "query", COUNT), Parameter("move", "query", TEXT)),
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/replan",
        role="admin",
        about="Replaces the outputs of waiting deliveries",
        handler=replan_deliveries,
        parameters=body_parameters(deliveries=({"type": "object", "additionalProperties": TEXT}, True), **ACTOR_FIELDS),
    ),
    Endpoint(
        method="GET",
        path="/history",
        about="The configurations that have run: who applied them, when and why",
        handler=list_versions,
        parameters=(LIMIT,),
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/apply",
        role="admin",
        about="Applies the configuration on disk to the running bus, if it is the one that was planned",
        handler=apply_plan,
        parameters=body_parameters(
            plan=(TEXT, True),
            moved=(TEXT_MAP, False),
            dry=({"type": "boolean"}, False),
            break_glass=({"type": "boolean"}, False),
            probe=({"type": "boolean"}, False),
            **ACTOR_FIELDS,
        ),
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/approve",
        role="admin",
        about="Signs a plan with a key of [bus] approvers",
        handler=approve_plan,
        parameters=body_parameters(plan=(TEXT, True), moved=(TEXT_MAP, False), key=(TEXT, True), reason=(TEXT, False)),
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/reload",
        role="admin",
        about='Applies the configuration on disk without a plan, where [bus] reload = "watch"',
        handler=reload_config,
        parameters=body_parameters(dry=({"type": "boolean"}, False), **ACTOR_FIELDS),
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/rollback",
        role="admin",
        about="Goes back to a previous configuration",
        handler=roll_back_config,
        parameters=body_parameters(table=(TEXT, False), dry=({"type": "boolean"}, False), **ACTOR_FIELDS),
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/compared",
        payloads="partly",
        payload_field="example",
        about="The differences between the responses of new and old targets",
        handler=list_comparisons,
        parameters=(Parameter("target", "query", TEXT),),
    ),
    Endpoint(
        method="POST",
        path="/compared/forget",
        about="Resets the counters of a compared target",
        handler=reset_comparison,
        parameters=body_parameters(target=(TEXT, True), **ACTOR_FIELDS),
    ),
    Endpoint(
        method="GET",
        path="/canary",
        payloads="partly",
        payload_field="details",
        about="The configuration that is being tested, and the results",
        handler=canary_status,
    ),
    Endpoint(
        method="POST",
        path="/canary/start",
        role="admin",
        about="Starts the test of the configuration that [bus] canary names",
        handler=start_canary,
        parameters=body_parameters(table=(TEXT, False), dry=({"type": "boolean"}, False), **ACTOR_FIELDS),
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/canary/undo",
        role="admin",
        about="Ends the test: the running configuration plans all messages again, on every node",
        handler=undo_canary,
        parameters=body_parameters(**ACTOR_FIELDS),
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/canary/promote",
        role="admin",
        about="Applies the tested configuration; with proven only if esb may do that by itself and the "
        "test is complete",
        handler=promote_canary,
        parameters=body_parameters(
            dry=({"type": "boolean"}, False), proven=({"type": "boolean"}, False), **ACTOR_FIELDS
        ),
        is_local=True,
    ),
)
