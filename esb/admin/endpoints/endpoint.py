"""An endpoint as the server runs it, and the check of its parameters."""

import re
from collections.abc import Iterator, Mapping
from types import NoneType
from typing import Annotated, Any, Literal, NotRequired, Required, get_args, get_origin, get_type_hints

from msgspec import Struct
from msgspec.structs import force_setattr

from esb.admin.access.path_keys import hide_in_paths
from esb.admin.access.route_scope import PAYLOADS_WITHIN, WITHIN, RouteScope
from esb.admin.api.name_fields import NameMark, translate_names
from esb.admin.api.payload_fields import withhold_payloads
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import AfterDryRun, Asked, Handler, InWorkers, Merge, Payloads
from esb.admin.plain_values import to_plain
from esb.admin.request_parsing import WITHHELD, BadRequest, NotFound, check_unicode
from esb.admin.request_types import NoParameters
from esb.config.specs.access import Role
from esb.engine.store.parts.registry import require_uids_alone
from esb.message.ids import DERIVED_UID_PATTERN


class Parameter(Struct, frozen=True):
    """One parameter of a request: its place (path, query or body), its type in JSON Schema, and whether it is
    required."""

    name: str
    place: str
    schema: Mapping[str, Any]
    required: bool = False


class Endpoint(Struct, frozen=True, kw_only=True):
    """One endpoint. `rejection` says when the response may have another status of 400 or more. `payloads` says whether
    the content of messages comes out: "partly" is withheld from a user without the right, "always" refuses that user.
    A response in which only `payload_field` can have content is recorded as a view only when it does."""

    method: str
    path: str
    about: str
    handler: Handler[Any, Mapping[str, object]]
    request: type = NoParameters
    seen: str = ""
    """The parameter that binds a POST request to the preview that its caller has seen, or `NO_PREVIEW`. The handler
    then acts only on what that preview showed. Each form of the page must have this field."""
    ask: Asked = "all"
    """The members that answer: all workers and nodes; or of this machine all workers, any one, or the first, whose
    store has the things that exist only once. With "all_or_none" all workers must pass a dry run before any changes."""
    merge: Merge = list
    """Chooses or joins whole responses of members. The marks in their type (`merge_rules`) then merge the fields."""
    after_dry_run: AfterDryRun | None = None
    """Takes the response of that dry run, and returns the parameters that it has decided."""
    in_workers: InWorkers | None = None
    """Makes a change of several steps in place of the handler, by requests to the first worker and to all or none."""
    is_slow: bool = False
    """A worker gets as much time as for a plan. It always does with "first"."""
    is_internal: bool = False
    """Only for workers and nodes: refused over TCP."""
    has_written_names: bool = False
    """The handler takes and returns the names in the files. Any other works with the stored names of renamed parts."""
    rejection: str = ""
    role: Role | None = None
    payloads: Payloads = "never"
    payload_field: str = ""
    has_troubles: bool = False
    """It names the fields at which messages have failed, and is not told whether its caller may see payloads."""
    example_fields: tuple[str, ...] = ()
    """The lists that name messages also to the role editor. That role gets their first entries, and each view of them
    is recorded."""
    scope: RouteScope | None = None
    """How it is limited to routes. Without it rights by route do not count: the role is needed."""
    parameters: tuple[Parameter, ...] = ()
    """Derived from the fields of `request`."""

    def __post_init__(self) -> None:
        place = "query" if self.method == "GET" else "body"
        limits = [Parameter(name, place, {"type": "string"}) for name in (WITHIN, PAYLOADS_WITHIN) if self.scope]
        force_setattr(self, "parameters", (*_derive_parameters(self.request, self.method, self.path), *limits))
        if (self.payloads == "partly") != ("withhold" in self.request.__annotations__):
            raise TypeError(f'{self.path}: payloads="partly" and a request with `withhold` belong together')

    @property
    def response(self) -> object:
        """The type of the response."""
        return get_type_hints(self.handler)["return"]

    @property
    def is_local(self) -> bool:
        """Whether the machine that gets the request answers it alone."""
        return self.ask != "all"

    @property
    def needed_role(self) -> Role:
        """The lowest role that may call it: `role`, or else viewer to read and operator to act."""
        return self.role or ("viewer" if self.method == "GET" else "operator")

    async def run(self, control: ControlBus, request: Mapping[str, Any]) -> Mapping[str, object]:
        """Runs the handler on this store, within the routes that the request is limited to. Renamed routes and targets
        have their names from the configuration in both request and response.
        """
        if uids := list(_find_derived_uids(request)):
            await control.query(require_uids_alone, uids)
        names = control.names
        if self.has_written_names or not names:
            return await self._run_within_routes(control, request)
        response = await self._run_within_routes(control, translate_names(request, self.request, names.inverse))
        shown: Mapping[str, object] = translate_names(response, self.response, names)
        return shown

    async def _run_within_routes(self, control: ControlBus, request: Mapping[str, Any]) -> Mapping[str, object]:
        if self.scope is None or WITHIN not in request:
            response = await self.handler(control, request)
        else:
            response = await self.scope.run(
                control, self.handler, request, self.payloads, is_written=self.has_written_names
            )
        if request.get("withhold") or response.get(WITHHELD):
            return self.withhold(await hide_in_paths(to_plain(response), control.config))
        if self.has_troubles:
            response = await hide_in_paths(response, control.config, ["trouble"])
        return response

    def withhold(self, response: object) -> Mapping[str, Any]:
        """Returns a response of this endpoint as a user without the right to payloads gets it."""
        shown: Mapping[str, Any] = withhold_payloads(to_plain(response), self.response)
        return shown

    def parse(self, places: Mapping[str, Mapping[str, Any]]) -> dict[str, Any]:
        """The parameters of a request by name, from path, query and body. Raises BadRequest for a value that does not
        match its schema."""
        request = {
            item.name: _check_value(item, places[item.place][item.name])
            for item in self.parameters
            if item.name in places[item.place] or _require(item)
        }
        check_unicode(request)
        return request


def _derive_parameters(request: Any, method: str, path: str) -> Iterator[Parameter]:
    for name, kind in request.__annotations__.items():
        place = "path" if f"{{{name}}}" in path else "query" if method == "GET" or name == "withhold" else "body"
        yield Parameter(name, place, _schema_of(kind), name in request.__required_keys__)


def _schema_of(kind: Any) -> dict[str, Any]:
    """The JSON Schema of a field of a request."""
    origin = get_origin(kind)
    inner = get_args(kind)
    if origin in (Required, NotRequired) or inner[1:] == (NoneType,):
        return _schema_of(inner[0])
    if origin is Annotated:
        return _schema_of(inner[0]) if isinstance(inner[1], NameMark) else {**_schema_of(inner[0]), **inner[1]}
    if origin is Literal:
        return {"type": "string", "enum": list(inner)}
    if origin is list:
        return {"type": "array", "items": _schema_of(inner[0])}
    if kind == dict[str, object]:
        return {"type": "object"}
    if origin is dict:
        return {"type": "object", "additionalProperties": _schema_of(inner[1])}
    return {"type": {str: "string", int: "integer", bool: "boolean"}[kind]}


def _require(item: Parameter) -> bool:
    """Raises BadRequest for a missing parameter that is required. Returns False for an optional one."""
    if item.required:
        raise BadRequest(f"{item.name} is missing")
    return False


_TYPES: Mapping[str, type] = frozendict({"string": str, "boolean": bool, "array": list, "object": dict})
_BASE64 = re.compile(r"[A-Za-z0-9+/]*={0,2}")
"""A repeated group of four letters would take 30 bytes of memory for each byte of an upload."""


def _check_value(item: Parameter, value: Any) -> Any:
    """Checks a value against the parts of JSON Schema that are used here."""
    kind = str(item.schema["type"])
    if kind == "integer" and item.place == "query":
        if not re.fullmatch(r"-?\d{1,18}", str(value), re.ASCII):
            raise BadRequest(f"{item.name} must be an integer")
        return int(value)
    if not isinstance(value, _TYPES.get(kind, object)):
        raise BadRequest(f"{item.name} must be a {kind}")
    content: Any = value
    inner = item.schema.get("items") or item.schema.get("additionalProperties")
    parts = content if kind == "array" else content.values() if kind == "object" else ()
    if inner and inner["type"] == "string" and not all(isinstance(part, str) for part in parts):
        raise BadRequest(f"{item.name} must contain only strings")
    if "enum" in item.schema and value not in item.schema["enum"]:
        raise NotFound(f"{item.name} must be one of {', '.join(item.schema['enum'])}")
    if item.schema.get("format") == "byte" and (len(content) % 4 or not _BASE64.fullmatch(content)):
        raise BadRequest(f"{item.name} must be base64")
    return value


def _find_derived_uids(value: object) -> Iterator[str]:
    """Yields the uids that a request names, also as the beginning of a delivery ID, and that may be those of rows."""
    if isinstance(value, str):
        yield from DERIVED_UID_PATTERN.findall(value[:200].lower())
    elif isinstance(value, Mapping):
        yield from _find_derived_uids([*value, *value.values()])
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _find_derived_uids(item)
