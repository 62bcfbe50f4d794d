"""The decorators that make a function an endpoint of the admin API. Commands read them, so this loads no engine."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, Literal, NamedTuple, TypedDict, Unpack

lazy from esb.admin.access.route_scope import RouteScope
lazy from esb.admin.api.merge_rules import MemberResponse
lazy from esb.admin.control_bus import ControlBus
lazy from esb.config.specs.access import Role

type Handler[Request, Response] = Callable[[ControlBus, Request], Awaitable[Response]]
"""Takes a TypedDict, whose fields are the parameters of its endpoint, and returns one."""
type Post = Callable[[str, Mapping[str, Any]], Awaitable[tuple[int, Any]]]
"""Sends parameters to a path, and returns the status and the response."""
type Asked = Literal["all", "workers", "one", "first", "all_or_none"]
type Payloads = Literal["never", "partly", "always"]
type Merge = Callable[[Sequence[MemberResponse]], Sequence[MemberResponse]]
type AfterDryRun = Callable[[Mapping[str, object]], Mapping[str, object]]
type InWorkers = Callable[[Post, Post, Mapping[str, Any]], Awaitable[tuple[int, Any]]]
NO_PREVIEW: Final = "no preview"
"""The `seen` of a POST endpoint that only looks, or whose request says all that it does."""


class EndpointOptions(TypedDict, total=False):
    """The fields of `Endpoint` that a declaration may set. That class explains them."""

    ask: Asked
    merge: Merge
    after_dry_run: AfterDryRun
    in_workers: InWorkers
    is_slow: bool
    is_internal: bool
    has_written_names: bool
    rejection: str
    role: "Role"  # noqa: UP037 - without quotes the class would load the lazy type
    payloads: Payloads
    payload_field: str
    has_troubles: bool
    example_fields: tuple[str, ...]
    scope: "RouteScope"  # noqa: UP037


class Declaration(NamedTuple):
    """What the decorator of a handler says."""

    method: str
    path: str
    seen: str
    options: EndpointOptions


DECLARATIONS: Final[dict[Handler[Any, Any], Declaration]] = {}


def get[H: Handler[Any, Mapping[str, object]]](path: str, **options: Unpack[EndpointOptions]) -> Callable[[H], H]:
    """Declares a handler that reads."""
    return _declare(Declaration("GET", path, "", options))


def post[H: Handler[Any, Mapping[str, object]]](
    path: str, *, seen: str, **options: Unpack[EndpointOptions]
) -> Callable[[H], H]:
    """Declares a handler that acts. `seen` is the parameter that binds a request to its preview, or `NO_PREVIEW`."""
    return _declare(Declaration("POST", path, seen, options))


def _declare[H: Handler[Any, Mapping[str, object]]](declaration: Declaration) -> Callable[[H], H]:
    def register(handler: H) -> H:
        DECLARATIONS[handler] = declaration
        return handler

    return register
