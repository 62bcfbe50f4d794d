"""The fields that the contract of a target allows, with their values in a result. Pure.

A shape may contain itself, so only the opened levels are described."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final

from msgspec.structs import replace

from esb.config.specs.components import StepSpec
from esb.config.ways import ways_of
from esb.features.new_map.names import local_name
from esb.features.workbench.requests import TargetField, TargetTree
from esb.features.workbench.trial.job import Focus
from esb.features.workbench.trial.sample_tree import shorten
from esb.features.workbench.trial.services import TrialServices
from esb.features.workbench.trial.xml_names import find_prefixes
from esb.groups import group_pairs
from esb.message.bodies.comparison import format_value
from esb.message.shapes.shape import Shape, ShapeField
from esb.message.shapes.walks import Keys
from esb.message.xml.element_text import element_text

MAX_MISSING: Final = 200
MAX_CODES: Final = 300
_MAX_ABOUT_CHARS: Final = 600
_ROWS: Final = "rows"


def describe_target(services: TrialServices, route: str, focus: Focus, results: Mapping[str, Any]) -> TargetTree | None:
    """Describes the contract of the target in focus, or else of the first target that has one.

    `results` are the results of the maps, by name. Returns None if no target has a contract with fields.
    """
    config = services.config
    ways = group_pairs((way.to.target, way.steps) for way in ways_of(config.routes[route], config.targets))
    for target in filter(None, (focus.target, *config.targets)):
        for way in ways.get(target, ()):
            at = max((at for at, step in enumerate(way) if step.effect.map), default=len(way))
            checked = (str(step.effect.contract) for step in reversed(way[at:]) if step.effect.is_check)
            if contract := next((name for name in checked if services.contract(name).shape.fields()), ""):
                name = str(way[at].effect.map)
                write = _find_write(way[at:])
                shape, result, has_rows = _unwrap(services.contract(contract).shape, write, results.get(name, {}))
                format = str(write.main_value) if write else ""
                walk = _Walk(find_prefixes(config, route, target) if format == "xml" else None, focus.opened)
                missing = islice(walk.list_missing(shape, [result], ()), MAX_MISSING) if results else ()
                return {
                    "target": target,
                    "contract": contract,
                    "map": name,
                    "has_rows": has_rows,
                    "format": format,
                    "missing": list(dict.fromkeys(missing)),
                    "fields": walk.describe(shape, [result], ()),
                }
    return None


def _find_write(steps: Sequence[StepSpec]) -> StepSpec | None:
    return next((step for step in steps if step.effect.body == "written"), None)


def _unwrap(shape: Shape, write: StepSpec | None, result: Any) -> tuple[Shape, Any, bool]:
    """Adapts a target's schema and a map's result to the level at which the map writes. Returns both, and whether they
    are rows.

    A `root` element is left out, because the `write` step adds it.
    """
    root = local_name(str(write.option("codec_options", {}).get("root") or "")) if write else ""
    if root and not _list_values([result], root, is_xml=True):
        return shape.at([root]) if shape.is_xml_body or root in shape.fields() else shape, result, False
    is_table = write is not None and "rows" in write.codec_traits
    if not (is_table or shape.is_list):
        return shape, result, False
    row = shape.at([_ROWS]) if is_table and _ROWS in shape.fields() else shape
    rows = result.get(_ROWS, result) if isinstance(result, Mapping) and is_table else result
    field = ShapeField(_ROWS, lambda: row, 1, float("inf"), description="One row for each item of a list.")
    return Shape(fields=lambda: {_ROWS: field}), {_ROWS: rows}, True


def _list_values(parents: Sequence[Any], name: str, *, is_xml: bool) -> list[Any]:
    """The values of a field in all of these objects."""
    entries = (entry for parent in parents if isinstance(parent, Mapping) for entry in parent.items())
    return [value for key, value in entries if (local_name(str(key)) if is_xml else key) == name]


def _list_items(values: Sequence[Any]) -> list[Any]:
    return [item for value in values for item in (value if isinstance(value, list) else [value])]


class _Walk:
    """Traverses a target's schema together with a map's result, to describe the schema's fields and find those that the
    result lacks.

    `prefixes` are the XML prefixes by namespace, and None for another format. `opened` paths need no prefixes.
    """

    def __init__(self, prefixes: Mapping[str, str] | None, opened: Collection[Keys]) -> None:
        self._prefixes = prefixes or {}
        self._is_xml = prefixes is not None
        self._opened = {tuple(map(local_name, path)) for path in opened}

    def describe(self, shape: Shape, parents: Sequence[Any], above: Keys) -> list[TargetField]:
        """Describes the fields of a shape in the schema's order. A field that is alone at the top is always open."""
        in_choice = {name for choice in shape.choices() for branch in choice for name in branch}
        fields = self._list_fields(shape, parents)
        described = list[TargetField]()
        for field in fields:
            own = field.shape
            path = (*above, self._key_of(field))
            items = _list_items(_list_values(parents, field.name, is_xml=self._is_xml))
            values = (text for text in map(element_text, items) if not isinstance(text, (Mapping, list)))
            node: TargetField = {
                "key": path[-1],
                "need": "required" if field.least else "choice" if field.name in in_choice else "",
                "rivals": _list_rivals(shape, field.name) if field.name in in_choice else [],
                "repeats": field.most > 1,
                "type": own.type,
                "is_group": _is_group(own),
                "count": len(items),
                "about": shorten(field.description or own.description, _MAX_ABOUT_CHARS),
                "codes": list(own.codes[:MAX_CODES]),
                "value": next((shorten(format_value(one)) for one in values), ""),
            }
            if own.fields():
                is_open = tuple(map(local_name, path)) in self._opened or (len(fields) == 1 and not above)
                node["children"] = self.describe(own, items, path) if is_open else []
            described.append(node)
        return described

    def list_missing(
        self, shape: Shape, parents: Sequence[Any], above: Keys, absent: tuple[Shape, ...] = ()
    ) -> Iterator[Keys]:
        """Yields the paths of the required fields that one of the result's objects `parents` lacks.

        An absent group of fields is listed itself if it repeats or requires nothing. `absent` are the shapes of the
        absent groups above, which stop the recursion in a schema that contains itself.
        """
        for field in self._list_fields(shape, parents):
            own = field.shape
            path = (*above, self._key_of(field))
            found = [_list_values([parent], field.name, is_xml=self._is_xml) for parent in parents]
            items = [item for values in found for item in _list_items(values) if item is not None]
            is_absent = bool(field.least) and not all(_list_items(one) if self._is_xml else one for one in found)
            needs_fields = _is_group(own) and any(one.least for one in own.fields().values())
            if is_absent and (field.most > 1 or not needs_fields):
                yield path
            if items:
                yield from self.list_missing(own, items, path)
            elif is_absent and own not in absent:
                yield from self.list_missing(own, [{}], path, (*absent, own))

    def _list_fields(self, shape: Shape, parents: Sequence[Any]) -> list[ShapeField]:
        """Returns the fields of a shape. Of several XML root elements, only the one in the result is returned."""
        fields = list(shape.fields().values())
        written = (one for one in fields if shape.is_xml_body and _list_values(parents, one.name, is_xml=True))
        return [replace(one, least=1) for one in written] or fields

    def _key_of(self, field: ShapeField) -> str:
        prefix = self._prefixes.get(field.namespace) if field.namespace else ""
        return f"{'@' * field.name.startswith('@')}{prefix}:{field.name.lstrip('@')}" if prefix else field.name


def _list_rivals(shape: Shape, name: str) -> list[str]:
    """Returns the fields that are alternatives to this one in a schema's choice, and so are unnecessary beside it."""
    branches = [branch for choice in shape.choices() if any(name in one for one in choice) for branch in choice]
    own = {other for branch in branches if name in branch for other in branch}
    return [other for branch in branches for other in branch if other not in own]


def _is_group(shape: Shape) -> bool:
    """Whether a shape has fields and no value of its own. An element with a text and attributes is no group."""
    return bool(shape.fields()) and not shape.type
