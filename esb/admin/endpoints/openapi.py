"""The OpenAPI document of the admin API."""

import re
from typing import Any, Final

from esb.admin.endpoints import list_endpoints
from esb.admin.endpoints.endpoint import Endpoint


def openapi_document(name: str, version: str) -> dict[str, Any]:
    """The OpenAPI 3.1 document of all endpoints."""
    paths: dict[str, dict[str, Any]] = {}
    for endpoint in list_endpoints():
        paths.setdefault(endpoint.path, {})[endpoint.method.lower()] = _operation(endpoint)
    return {
        "openapi": "3.1.0",
        "info": {"title": f"esb {name}: the control bus", "version": version},
        "paths": paths,
        "security": [{"key": []}],
        "components": {
            "schemas": {"Problem": _PROBLEM},
            "securitySchemes": {"key": {"type": "http", "scheme": "bearer"}},
        },
    }


_PROBLEM: Final = {
    "type": "object",
    "required": ["title", "status", "code"],
    "properties": {
        "type": {"type": "string"},
        "title": {"type": "string"},
        "status": {"type": "integer"},
        "code": {"type": "string"},
        "detail": {"type": "string"},
    },
}


def _operation(endpoint: Endpoint) -> dict[str, Any]:
    problem = {"content": {"application/problem+json": {"schema": {"$ref": "#/components/schemas/Problem"}}}}
    responses = {"200": {"description": "answered", "content": {"application/json": {"schema": {"type": "object"}}}}}
    for status, text in (
        ("400", "invalid request"),
        ("401", "the key is missing or has no permission"),
        ("403", "the user lacks the role or the right to see payloads"),
        ("404", "not found"),
        ("409", "not possible"),
        ("421", "wrong host name"),
        ("503", "not possible now"),
    ):
        responses[status] = {"description": text, **problem}
    if endpoint.rejection:
        responses["4XX"] = {"description": endpoint.rejection, **problem}
    operation: dict[str, Any] = {
        "summary": endpoint.about,
        "x-role": endpoint.needed_role,
        "x-rights": list(endpoint.scope.rights if endpoint.scope else ()),
        "x-payloads": endpoint.payloads,
        "operationId": "_".join([endpoint.method.lower(), *re.findall(r"\w+", endpoint.path)]),
        "parameters": [
            {"name": item.name, "in": item.place, "required": item.required, "schema": dict(item.schema)}
            for item in endpoint.parameters
            if item.place != "body"
        ],
        "responses": responses,
    }
    fields = [item for item in endpoint.parameters if item.place == "body"]
    if endpoint.method == "POST":
        schema: dict[str, Any] = {
            "type": "object",
            "properties": {item.name: dict(item.schema) for item in fields},
            "required": [item.name for item in fields if item.required],
            "additionalProperties": False,
        }
        operation["requestBody"] = {"required": True, "content": {"application/json": {"schema": schema}}}
        operation["responses"]["413"] = {"description": "too large", **problem}
        operation["responses"]["415"] = {"description": "the body is not JSON", **problem}
    return operation
