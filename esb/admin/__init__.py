"""The admin API: operator commands over HTTP, for a running or a stopped bus, and the status page. Begin with
`endpoints/`, which lists every endpoint and its handler; `control_bus.py` has most of them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.endpoints import Endpoint


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    from esb.admin.endpoints.configuration import CONFIGURATION_ENDPOINTS
    from esb.admin.endpoints.held import HELD_ENDPOINTS
    from esb.admin.endpoints.messages import MESSAGES_ENDPOINTS
    from esb.admin.endpoints.monitoring import MONITORING_ENDPOINTS
    from esb.admin.endpoints.operation import OPERATION_ENDPOINTS

    return (*MONITORING_ENDPOINTS, *MESSAGES_ENDPOINTS, *HELD_ENDPOINTS, *CONFIGURATION_ENDPOINTS, *OPERATION_ENDPOINTS)
