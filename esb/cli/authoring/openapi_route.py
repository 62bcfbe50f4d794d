"""Creates a route from an operation of an OpenAPI document: `esb new route --openapi FILE --operation ID`."""

import json
import re
from collections.abc import Iterator, Mapping
from decimal import Decimal
from pathlib import Path
from typing import Any, Final
from urllib.parse import urljoin

from msgspec import Struct

from esb.cli.output import CommandError
from esb.config.contracts.folder import ContractFolder
from esb.config.contracts.openapi import SUFFIXES, load_schema, read_document
from esb.config.toml.diagnostics import suggest_name
from esb.config.toml.writer import format_key, format_value
from esb.errors import ConfigError, with_hint
from esb.message.message import Headers, Message
from esb.message.trees.json_pointer import resolve_pointer

_METHODS: Final = ("get", "put", "post", "delete", "patch", "head")
_PARAMETER: Final = re.compile(r"\{([^}]*)\}")
_EXAMPLE_OF_FORMAT: Final[Mapping[str, str]] = {
    "date": "2026-01-31",
    "date-time": "2026-01-31T12:00:00Z",
    "email": "a@example.org",
    "uuid": "00000000-0000-4000-8000-000000000000",
}
"""An example text for each format of JSON Schema."""
_INVALID_CHARS: Final = re.compile(r"[^a-z0-9_-]+")


class Operation(Struct, frozen=True):
    """One operation: its method and path, the address of the API, and the place of its JSON body's schema."""

    id: str
    method: str
    path: str
    server: str
    schema: str
    content: Mapping[str, Any]


def contract_path(folder: Path, file: Path) -> Path:
    """The path of the document in `contracts/`, with a suffix that contracts have."""
    name = file.name if file.name.endswith(SUFFIXES) else f"{file.stem}.openapi{file.suffix}"
    return folder / "contracts" / name


def read_operation(file: Path, operation_id: str) -> Operation:
    """Finds the operation by its id. Raises CommandError when the document lacks it or cannot be read."""
    try:
        tree = read_document(file)
        operations = {item.id: item for item in list_operations(tree)}
    except (OSError, ValueError, AttributeError, TypeError) as error:
        raise CommandError(f"{file} is not a readable OpenAPI document: {error}", 2) from error
    if operation_id not in operations:
        hint = suggest_name(operation_id, operations)
        raise CommandError(with_hint(f'{file} has no operation "{operation_id}"', hint), 2)
    return operations[operation_id]


def route_name(operation: Operation) -> str:
    """A name for the route: `createOrder` becomes `create-order`."""
    words = re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "-", operation.id).lower()
    return _INVALID_CHARS.sub("-", words).strip("-_")[:40] or "operation"


def list_operations(tree: Mapping[str, Any]) -> Iterator[Operation]:
    """The operations of a document."""
    servers = tree.get("servers") or [{"url": "/"}]
    for path, item in tree.get("paths", {}).items():
        for method in _METHODS:
            if method in item:
                operation = item[method]
                pointer = f"/paths/{path.replace('~', '~0').replace('/', '~1')}/{method}/requestBody"
                body = operation.get("requestBody", {})
                while "$ref" in body and str(body["$ref"]).startswith("#"):
                    pointer = str(body["$ref"])[1:]
                    body = resolve_pointer(tree, pointer)
                content = body.get("content", {})
                media = next((name for name in content if "json" in name), None)
                media_content = content.get(media, {}) if media else {}
                schema = (
                    f"{pointer}/content/{str(media).replace('/', '~1')}/schema" if "schema" in media_content else ""
                )
                inner = str(media_content.get("schema", {}).get("$ref", "")) if schema else ""
                schema = inner[1:] if inner.startswith("#/") else schema
                name = operation.get("operationId") or f"{method}_{'_'.join(re.findall(r'[A-Za-z0-9]+', path))}"
                yield Operation(name, method.upper(), path, str(servers[0]["url"]), schema, media_content)


def format_route(operation: Operation, file: Path, name: str, target: str | None) -> str:
    """The route and its test as TOML. With a target the route serves the operation; without one it calls the operation
    as a new target. Raises CommandError when no valid example body is known."""
    contract = f"{file.name}#{operation.schema}" if operation.schema else ""
    names = {
        item: _INVALID_CHARS.sub("_", item.lower()).strip("_") or "id" for item in _PARAMETER.findall(operation.path)
    }
    path = _PARAMETER.sub(lambda match: f"{{{names[match[1]]}}}", operation.path)
    section = ""
    if target is None:
        target = f"{name}-api"
        path = "/".join(["", name, *(f"{{{item}}}" for item in names.values())])
        address = urljoin("http://127.0.0.1:8080/", operation.server).rstrip("/")
        url = _PARAMETER.sub(lambda match: f"{{source.path.{names[match[1]]}}}", operation.path)
        section = f"[target.{format_key(target)}]\nhttp = {format_value(f'{operation.method} {address}{url}')}\n"
        if operation.method in ("POST", "PATCH"):
            section += "safe_to_repeat = false  # parks a delivery whose response is lost: esb check --explain W302\n"
        section += f"accepts = {format_value(contract)}\n\n" if contract else "\n"
    steps: list[dict[str, Any]] = [{"read": "json"}, {"check": contract}] if contract else []
    body = json.dumps(_example_body(operation, file, contract), ensure_ascii=False) if contract else ""
    given = {"text": body} | ({"source": {"path": dict.fromkeys(names.values(), "1")}} if names else {})
    route = {"from": {"http": f"{operation.method} {path}"}, "do": steps, "to": [target]}
    test = {"name": f"{name}: delivered to {target}", "route": name, "given": given}
    return (
        f"{section}[route.{format_key(name)}]\n{_format_keys({key: value for key, value in route.items() if value})}"
        f"\n[[test]]\n{_format_keys({**test, 'expect': {'delivered': {target: 1}}})}"
    )


def _format_keys(values: Mapping[str, Any]) -> str:
    return "".join(f"{key} = {format_value(value)}\n" for key, value in values.items())


def _example_body(operation: Operation, file: Path, contract: str) -> Any:
    """A valid body: an example from the document, else one that is made from its schema."""
    try:
        checker = ContractFolder(file.parent).get(contract)
        schema, definitions = _body_schema(file, contract)
        examples = [
            operation.content.get("example"),
            *(item.get("value") for item in operation.content.get("examples", {}).values()),
        ]
        for tree in (*examples, schema.get("example"), sample_value(schema, definitions)):
            body = json.loads(json.dumps(tree, default=_to_json_number), parse_float=Decimal)
            message = Message(uid="", route="", accepted_at=0.0, body=body, raw=b"", headers=Headers(), format="json")
            if tree is not None and not checker.check(message):
                return json.loads(json.dumps(tree, default=_to_json_number))
    except ConfigError as error:
        raise CommandError(f"{error}\nnothing was written", 2) from error
    raise CommandError(
        f"the test needs a message that is valid for {contract}, and esb cannot make one. Add an example to the schema",
        2,
    )


def _body_schema(file: Path, contract: str) -> tuple[Mapping[str, Any], Mapping[str, Any]]:
    whole, _ = load_schema(file.parent, contract)
    return resolve_pointer(whole, whole["$ref"][1:]), whole["$defs"]


def _to_json_number(value: Any) -> Any:
    return int(value) if value == int(value) else float(value)


def sample_value(schema: Any, definitions: Mapping[str, Any], depth: int = 0) -> Any:
    """A small value for a schema. It is a guess; the contract decides whether it is valid."""
    if not isinstance(schema, Mapping) or depth > 20:
        return None
    for key in ("example", "default", "const"):
        if key in schema:
            return schema[key]
    if schema.get("examples") or schema.get("enum"):
        return (schema.get("examples") or schema["enum"])[0]
    if "$ref" in schema:
        return sample_value(definitions[schema["$ref"].rpartition("/")[2]], definitions, depth + 1)
    for key in ("oneOf", "anyOf"):
        if schema.get(key):
            return sample_value(schema[key][0], definitions, depth + 1)
    parts = [sample_value(part, definitions, depth + 1) for part in schema.get("allOf", ())]
    kind = schema.get("type", "object" if "properties" in schema or parts else "string")
    match kind[0] if isinstance(kind, list) else kind:
        case "object":
            fields_of_parts = {key: value for part in parts if isinstance(part, dict) for key, value in part.items()}
            fields = schema.get("properties", {})
            return fields_of_parts | {
                name: sample_value(fields.get(name, {}), definitions, depth + 1) for name in schema.get("required", ())
            }
        case "array":
            return [sample_value(schema.get("items", {}), definitions, depth + 1)] * int(schema.get("minItems", 1))
        case "integer" | "number":
            return schema.get("minimum", schema.get("exclusiveMinimum", 0) + 1)
        case "boolean":
            return True
        case "null":
            return None
    return _EXAMPLE_OF_FORMAT.get(schema.get("format", ""), "x" * max(1, int(schema.get("minLength", 1))))
