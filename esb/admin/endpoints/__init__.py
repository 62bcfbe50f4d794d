"""Every endpoint of the admin API, by subject: its method, path, parameters and handler. The HTTP server, the OpenAPI
document and the command line use this list."""

from __future__ import annotations

from typing import Final

from esb.admin.endpoints.configuration import CONFIGURATION_ENDPOINTS
from esb.admin.endpoints.endpoint import Endpoint
from esb.admin.endpoints.held import HELD_ENDPOINTS
from esb.admin.endpoints.messages import MESSAGES_ENDPOINTS
from esb.admin.endpoints.monitoring import MONITORING_ENDPOINTS
from esb.admin.endpoints.operation import OPERATION_ENDPOINTS
from esb.features.drafts.endpoints import DRAFT_ENDPOINTS
from esb.features.erasure.endpoints import SUBJECT_ENDPOINTS
from esb.features.tables.endpoints import TABLES_ENDPOINTS

__all__ = ["ENDPOINTS", "Endpoint"]

ENDPOINTS: Final[tuple[Endpoint, ...]] = (
    *MONITORING_ENDPOINTS,
    *MESSAGES_ENDPOINTS,
    *HELD_ENDPOINTS,
    *DRAFT_ENDPOINTS,
    *CONFIGURATION_ENDPOINTS,
    *OPERATION_ENDPOINTS,
    *SUBJECT_ENDPOINTS,
    *TABLES_ENDPOINTS,
)
