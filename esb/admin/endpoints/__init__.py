"""The endpoints of the admin API. Each is declared at its handler, by a decorator of `declarations.py`. The HTTP server
and the OpenAPI document use their list."""

from collections.abc import Sequence
from functools import cache
from types import ModuleType
from typing import Any, get_type_hints

from esb.admin.endpoints.declarations import DECLARATIONS, Handler
from esb.admin.endpoints.endpoint import Endpoint
from esb.hooks import call_hook, hook_spec

__all__ = ["Endpoint", "endpoint_of", "find_endpoint", "list_declared", "list_endpoints"]


@hook_spec
def esb_endpoints() -> Sequence[Endpoint] | None:
    """Returns endpoints for the admin API."""


@cache
def endpoint_of(handler: Handler[Any, Any]) -> Endpoint:
    """The endpoint of a declared handler. The first sentence of the docstring is its summary."""
    method, path, seen, options = DECLARATIONS[handler]
    about = " ".join((handler.__doc__ or "").split()).partition(". ")[0].removesuffix(".")
    request = get_type_hints(handler)["request"]
    return Endpoint(method=method, path=path, about=about, handler=handler, request=request, seen=seen, **options)


def list_declared(*modules: ModuleType) -> list[Endpoint]:
    """The endpoints whose handlers are in these modules."""
    handlers = [handler for module in modules for handler in DECLARATIONS if handler.__module__ == module.__name__]
    return [endpoint_of(handler) for handler in handlers]


@cache
def list_endpoints() -> tuple[Endpoint, ...]:
    """The endpoints of the admin API itself, then those of the features."""
    return tuple(endpoint for endpoints in call_hook(esb_endpoints) for endpoint in endpoints)


@cache
def find_endpoint(method: str, path: str) -> Endpoint:
    """The endpoint with this declared path. Raises KeyError."""
    return {(item.method, item.path): item for item in list_endpoints()}[method, path]
