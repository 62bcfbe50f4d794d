"""Every endpoint has a typed request and a typed response, and its parameters follow from the request."""

import inspect
from collections.abc import Iterator
from types import UnionType
from typing import Any, NotRequired, TypedDict, get_args, get_origin, get_type_hints, is_typeddict

import pytest

from esb.admin import request_types
from esb.admin.api.merge_rules import merge_values
from esb.admin.changes.config_plan import OrphanedDeliveries, OrphanedJson
from esb.admin.changes.impact_view import ChangeJson, DifferenceGroupJson, ImpactJson
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import Endpoint, list_endpoints
from esb.admin.endpoints.endpoint import Parameter
from esb.admin.messages.step_view import ExplanationJson
from esb.admin.monitoring.health import read_health
from esb.admin.monitoring.recent_log import LEVELS
from esb.config.tools.diff import PartChange
from esb.dry_run.explain import Explanation
from esb.dry_run.impact import DifferenceGroup, Impact


def types_within(kind: Any, around: tuple[Any, ...] = ()) -> Iterator[Any]:
    yield kind
    for inner in get_type_hints(kind).values() if is_typeddict(kind) else get_args(kind):
        yield from () if inner in around else types_within(inner, (*around, kind))


@pytest.mark.parametrize("endpoint", list_endpoints(), ids=lambda item: f"{item.method} {item.path}")
def test_a_handler_takes_the_request_of_its_endpoint_and_returns_typed_fields(endpoint: Endpoint) -> None:
    handler = endpoint.handler
    hints = get_type_hints(handler)
    response = hints.pop("return")
    for option in getattr(handler, "__kwdefaults__", None) or ():  # for other callers than the endpoint
        del hints[option]
    assert hints == {"control": ControlBus, "request": endpoint.request}
    assert is_typeddict(endpoint.request)
    assert all(map(is_typeddict, get_args(response) if isinstance(response, UnionType) else [response]))
    assert Any not in [*types_within(endpoint.request), *types_within(response)]


def test_the_control_bus_has_no_handler() -> None:
    methods = inspect.getmembers(ControlBus, inspect.iscoroutinefunction)
    assert [name for name, item in methods if list(inspect.signature(item).parameters) == ["self", "request"]] == []


def test_the_parameters_are_the_fields_of_the_request() -> None:
    class Request(request_types.Withholding):
        name: str
        ids: NotRequired[list[str]]
        body: request_types.Base64

    def parameters(method: str) -> tuple[Parameter, ...]:
        return Endpoint(
            method=method, path="/a/{name}", about="", handler=read_health, request=Request, payloads="partly"
        ).parameters

    assert parameters("POST") == (
        Parameter("withhold", "query", {"type": "string", "enum": ["1"]}),
        Parameter("name", "path", {"type": "string"}, True),
        Parameter("ids", "body", {"type": "array", "items": {"type": "string"}}),
        Parameter("body", "body", {"type": "string", "format": "byte"}, True),
    )
    assert [item.place for item in parameters("GET")] == ["query", "path", "query", "query"]


def test_an_endpoint_that_withholds_payloads_needs_a_request_that_can_say_so() -> None:
    class Request(TypedDict):
        name: str

    with pytest.raises(TypeError, match="withhold"):
        Endpoint(method="GET", path="/a", about="", handler=read_health, request=Request, payloads="partly")


def test_the_request_for_the_log_offers_every_level() -> None:
    assert get_args(request_types.LogRequest.__annotations__["level"]) == tuple(LEVELS)


@pytest.mark.parametrize(
    ("response", "struct", "added"),
    [
        (ChangeJson, PartChange, set()),
        (DifferenceGroupJson, DifferenceGroup, set()),
        (ImpactJson, Impact, set()),
        (OrphanedJson, OrphanedDeliveries, set()),
        (ExplanationJson, Explanation, {"steps", "outputs", "left_out"}),
    ],
)
def test_a_response_that_is_converted_from_a_struct_declares_its_fields(
    response: Any, struct: Any, added: set[str]
) -> None:
    """mypy cannot see through the conversion."""
    assert set(response.__annotations__) == {*struct.__struct_encode_fields__, *added}


def test_the_entries_of_several_members_with_one_name_become_one_entry() -> None:
    """Without the mark `Identity` a route or a target would be listed once for each member."""
    responses = [item.response for item in list_endpoints() if not item.is_local]
    lists = {kind for response in responses for kind in types_within(response) if get_origin(kind) is list}
    named = [
        kind for kind in lists if {"name", "id"} & set(getattr(get_args(kind)[0], "__annotations__", ())) == {"name"}
    ]
    apart = [get_args(kind)[0] for kind in named if len(merge_values([[{"name": "a"}]] * 2, kind)) == 2]
    assert {kind.__name__ for kind in apart} == {"SourceLag", "LineJson", "LostCount", "NodeChange", "ChangeJson"}, (
        "the lists of these have their own marks"
    )
