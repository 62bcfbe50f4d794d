"""The input of a route, as its senders see it: the format that it reads, and the contract that it checks first."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from esb.config.contracts.export import export_contract
from esb.config.model import SourceSpec
from esb.engine.routing.compiled_route import CompiledRoute, all_steps
from esb.engine.routing.planner import Planner
from esb.plugin.interfaces import AcceptedFormat

_TREE_MEDIA_TYPES: Final = "json"
"""The media types whose bodies have the structure of their tree: a schema of the tree is one of the body."""


class RouteFormat:
    """The accepted format of a route's current configuration. It is computed once for each configuration, so that
    callers can read it as often as they like."""

    def __init__(self, planner: Callable[[], Planner | None], source: SourceSpec) -> None:
        self._source = source
        self._planner = planner
        self._known: tuple[Planner | None, AcceptedFormat] = None, AcceptedFormat()

    def __call__(self) -> AcceptedFormat:
        planner = self._planner()
        if planner is not None and planner is not self._known[0]:
            found, source = accepted_format(planner.route), self._source
            self._known = planner, replace(found, version=source.version, limit_policies=source.limit_policies)
        return self._known[1]


def accepted_format(route: CompiledRoute) -> AcceptedFormat:
    """The accepted format of a compiled route. Only steps that every message passes, before anything is made of it,
    define it."""
    media, contract, follows_charset = "", None, False
    for step in route.steps:
        if contract is not None or step.condition is not None or step.kind not in ("read", "check"):
            break
        if step.kind == "read":
            media, follows_charset = step.step.codec.media_type, step.step.follows_charset
        elif (step.bad or route.spec.bad).kind != "note":
            contract = step.step.contract
    answered = any(source.reply.kind == "from" for source in route.spec.sources)
    if contract is None:
        effects = (step.effect.body for step in all_steps(route) if step.effect.body not in ("same", "inner"))
        has_own_reader = next(effects, "") in ("unknown", "changed")
        return AcceptedFormat(
            media_type=media, answered=answered, follows_charset=follows_charset, has_own_reader=has_own_reader
        )
    schema, schemas = export_contract(contract) if _TREE_MEDIA_TYPES in media else ({}, {})
    return AcceptedFormat(
        media_type=media,
        contract=contract.name,
        schema=schema,
        schemas=schemas,
        versions=[version.dated for version in getattr(contract, "versions", ())],
        answered=answered,
        follows_charset=follows_charset,
    )
