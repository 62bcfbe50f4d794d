"""Every endpoint of the admin API, by subject: its method, path, parameters and handler. The HTTP server, the OpenAPI
document and the command line use this list."""

from collections.abc import Sequence
from functools import cache

from esb.admin.endpoints.endpoint import NO_PREVIEW, Endpoint
from esb.hooks import call_hook, hook_spec

__all__ = ["NO_PREVIEW", "Endpoint", "find_endpoint", "list_endpoints"]


@hook_spec
def esb_endpoints() -> Sequence[Endpoint] | None:
    """Returns endpoints for the admin API."""


@cache
def list_endpoints() -> tuple[Endpoint, ...]:
    """The endpoints of the admin API itself, then those of the features."""
    return tuple(endpoint for endpoints in call_hook(esb_endpoints) for endpoint in endpoints)


@cache
def find_endpoint(method: str, path: str) -> Endpoint:
    """The endpoint with this declared path. Raises KeyError."""
    return {(item.method, item.path): item for item in list_endpoints()}[method, path]
