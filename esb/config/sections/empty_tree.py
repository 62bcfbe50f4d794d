"""A message without a body begins with an empty tree."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from msgspec.structs import replace

from esb.config.model import RouteSpec
from esb.config.sections.parse_context import ParseContext
from esb.config.sections.steps import read_steps
from esb.config.sections.unavailable import with_inner_steps

_METHODS_WITHOUT_BODY: Final = ("GET", "HEAD", "DELETE")


def with_empty_tree(context: ParseContext, route: RouteSpec) -> RouteSpec:
    """Puts a read in front of the steps if one of them needs a tree. Other routes pass on the empty body as it is."""
    branches = [(*case.do, *to.do) for case in route.cases for to in case.to] + [to.do for to in route.to]
    for branch in [*branches, *(case.do for case in route.cases), ()]:
        for step in with_inner_steps([*route.do, *branch]):
            effect = step.effect
            if effect.needs_tree or (effect.map is None and any(path.startswith("body") for path in effect.edits)):
                return replace(route, do=(*read_steps(context, [{"read": "json"}], (*route.place, "body")), *route.do))
            if effect.body not in ("same", "inner"):
                break
    return route


def is_without_body(route: RouteSpec, source: Mapping[str, Any]) -> bool:
    """Whether the message with these fields of `source` needs no body, so that an empty one is no broken document."""
    return source.get("method") in _METHODS_WITHOUT_BODY or "scheduled" in source or route.has_no_body
