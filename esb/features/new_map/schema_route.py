"""Suggests a route from any mix of samples and schemas. Each required field that no wanted sample has is a gap:
nothing is paired by its name."""

from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.marks import MapMark, read_marks
from esb.config.sections.option_values import leaves
from esb.config.toml.writer import format_value
from esb.features.new_map.map_text import MapWriter, format_keys
from esb.features.new_map.names import local_name, singular
from esb.features.new_map.outline import format_path, without_lists
from esb.features.new_map.project_tables import NO_TABLES, ProjectTables
from esb.features.new_map.route_key import find_route_keys
from esb.features.new_map.samples import SampleDocument, Side, UnusableSample, make_read_step, read_side
from esb.features.new_map.schemas import TargetSchema, list_some
from esb.features.new_map.scopes import Keys
from esb.features.new_map.suggestion import Suggestion, suggest_maps
from esb.features.new_map.trial import open_codecs
from esb.message.shapes.shape import Shape, ShapeField
from esb.message.shapes.walks import first_paths
from esb.plugin.registry import Registry

_XML: Final = "http://www.w3.org/XML/1998/namespace"
_ONE_ROW: Final = "# One row for each item of the list that `each` names in the step of this map."
_SHOWN_NAMES: Final = 4
_MAX_DEPTH: Final = 20
_MAX_GAPS: Final = 1000


class Given(Struct, frozen=True):
    """The sample documents and the schema that the user has given for one side of a map: the input or the result."""

    samples: Sequence[SampleDocument] = ()
    schema: TargetSchema | None = None


def suggest_route(
    name: str,
    source: Given,
    target: Given,
    registry: Registry,
    *,
    time_zone: str = "UTC",
    taken: Collection[str] = (),
    project: ProjectTables = NO_TABLES,
) -> Suggestion:
    """Suggests the maps and steps of a route from samples, schemas, or both.

    The options are those of `suggest_maps`. Without wanted samples the maps have only gaps. Raises UnusableSample.
    """
    for given in (source, target):
        for sample in given.samples:
            if given.schema and given.schema.format == "xml" != sample.format:
                raise UnusableSample(f"{sample.name} is {sample.format}, but {given.schema.name} describes XML")
    make_codec = open_codecs(registry, time_zone)
    if target.schema and not target.samples:
        side = read_side(source.samples, make_codec, is_wanted=False) if source.samples else None
        return _GapWriter(name, target.schema, taken).suggest(side, source.schema)
    found = suggest_maps(
        name,
        list(zip(source.samples, target.samples, strict=True)),
        registry,
        time_zone=time_zone,
        taken=taken,
        project=project,
        shape=source.schema,
        accepts=target.schema,
    )
    if target.schema is None:
        return found
    trees = read_side(target.samples, make_codec, is_wanted=True).trees
    name_of = local_name if target.schema.format == "xml" else str
    paths = {tuple(name_of(key) for key in path if isinstance(key, str)) for path, _ in leaves(list(trees))}
    present = {path[:length] for path in paths for length in range(len(path) + 1)}
    header, _, rest = found.maps.partition("\n")
    gaps = _GapWriter(name, target.schema, taken, present).write_fields(target.schema.shape)
    maps = "\n".join([header, *gaps, rest])
    return replace(found, maps=maps, marks=read_marks(maps))


def _find_namespaces(schema: TargetSchema) -> dict[str, str]:
    """The namespaces of all fields by their prefixes. The root's is `default`, unless an element has none."""
    if not schema.root:
        return {}
    root = schema.shape.fields()[schema.root]
    fields = [root, *(root.shape.at(path[:-1]).fields()[path[-1]] for path in first_paths(root.shape))]
    is_qualified = all(field.namespace or field.name.startswith("@") for field in fields)
    default = root.namespace if is_qualified else ""
    namespaces = {"default": default} if default else {}
    named = (field.namespace for field in fields if field.namespace != default or field.name.startswith("@"))
    for uri in dict.fromkeys(uri for uri in named if uri not in ("", _XML)):
        prefix = schema.prefixes.get(uri, "ns")
        namespaces[f"ns{len(namespaces)}" if prefix in namespaces else prefix] = uri
    return namespaces


class _GapWriter:
    """Writes maps with a GAP comment for each field that the result's schema requires.

    `taken` are the names of the project's maps. `present` are the paths that a wanted sample has, without prefixes.
    They get no gap.
    """

    def __init__(self, name: str, schema: TargetSchema, taken: Collection[str], present: Collection[Keys] = ()) -> None:
        self._name = name
        self._schema = schema
        self._present = present
        self._new_name = MapWriter(name, schema.format, taken).new_name
        self._namespaces = _find_namespaces(schema)
        self._maps: dict[str, list[str]] = {}
        self._field_count = 0

    def suggest(self, source: Side | None, shape: TargetSchema | None) -> Suggestion:
        """Suggests a route's steps, and skeleton maps with a GAP comment for each required field of the result.

        `source` and `shape` are the samples and the schema of the input.
        """
        read: dict[str, Any] = {"read": shape.format, **shape.options} if shape else {"read": "json"}
        read = (make_read_step(source) if source else read) | ({"shape": shape.contract} if shape else {})
        schema = self._schema
        name = self._new_name(self._name)
        has_rows = read["read"] in ("csv", "xlsx")
        is_list = schema.format == "csv" or schema.shape.is_list
        self._maps[name] = [_ONE_ROW] if is_list and not has_rows else []
        self._maps[name] += self.write_fields(schema.shape, ("[]",) if is_list else ())
        maps = "\n".join(f"[map.{key}]\n" + "".join(f"{line}\n" for line in own) for key, own in self._maps.items())
        each = {"each": "body.rows" if has_rows else "[body]"} if is_list else {}
        write: dict[str, Any] = {"write": schema.format, **schema.options}
        write |= {"namespaces": self._namespaces} if self._namespaces else {}
        write |= {"columns": list(schema.shape.fields())} if schema.format == "csv" else {}
        return Suggestion(
            maps=maps,
            steps=[read, {"map": name, **each}, write],
            marks=read_marks(maps),
            lookups=(),
            results=(),
            keys=find_route_keys(source) if source else {},
            field_count=self._field_count,
        )

    def write_fields(self, shape: Shape, path: Keys = (), keys: Keys = ()) -> Iterator[str]:
        """Yields the lines for the required fields and open choices of a shape.

        `keys` are the names from the top of the map, with their prefixes.
        """
        fields = shape.fields()
        above = without_lists(path)
        given = {name for name in fields if (*above, name) in self._present}
        needed = {name for name, field in fields.items() if field.least or self._schema.format == "csv"}
        needed = {self._schema.root} if shape.is_xml_body else needed
        written = needed | given
        choices = {next(one for one in ways[0] if one not in written): ways for ways in shape.open_choices(written)}
        for name, field in fields.items():
            if name in choices:
                self._field_count += 1
                ways = list_some(dict.fromkeys(map(" with ".join, choices[name])), _SHOWN_NAMES)
                yield self._mark((*path, name), f"required, one of {ways}")
            elif name in written:
                yield from self._write_field(field, (*path, name), (*keys, self._spell(field)), name in given)

    def _write_field(self, field: ShapeField, path: Keys, keys: Keys, is_given: bool) -> Iterator[str]:
        shape = field.shape
        is_list = field.most > 1 or field.shape.is_list
        has_fields = bool(shape.fields()) and len(path) < _MAX_DEPTH and self._field_count < _MAX_GAPS
        if is_given:
            yield from self.write_fields(shape, path, keys)
        elif is_list and has_fields and not shape.type and not self._present:
            name = self._new_name(f"{self._name}-{singular(field.name)}")
            self._maps[name] = []  # it stands before the maps of its own lists
            self._maps[name] += self.write_fields(shape, (*path, "[]"))
            mark = self._mark(path, "a required list. Write the path of its items into each")
            yield f"{format_keys(keys)} = {{ each = '[]', map = \"{name}\" }}  {mark}"
        else:
            inner = list(self.write_fields(shape, path, keys)) if has_fields else []
            if shape.type or not inner:
                yield self._write_value(shape, path, (*keys, "#text") if inner else keys, is_list)
            yield from inner

    def _write_value(self, shape: Shape, path: Keys, keys: Keys, is_list: bool) -> str:
        """Returns the GAP comment for a required value, or a constant rule if the schema allows only one code."""
        self._field_count += 1
        code = shape.codes[0] if len(shape.codes) == 1 else None
        if isinstance(code, str) and not is_list and not self._present:
            return f"{format_keys(keys)} = {{ text = {format_value(code)} }}"
        kind = f"one of {list_some(shape.codes, _SHOWN_NAMES)}" if shape.codes else shape.type
        kind = kind or (f"with fields such as {', '.join(list(shape.fields())[:2])}" if shape.fields() else "")
        need = "a column" if self._schema.format == "csv" else "a required list" if is_list else "required"
        key = f"its key is {format_keys(keys)}" if any(":" in key or key == "#text" for key in keys) else ""
        return self._mark(path, "; ".join(filter(None, (", ".join(filter(None, (need, kind))), key))))

    def _mark(self, path: Keys, reason: str) -> str:
        return MapMark("GAP", format_path(path, self._schema.format), reason).comment

    def _spell(self, field: ShapeField) -> str:
        sign, name = ("@", field.name[1:]) if field.name.startswith("@") else ("", field.name)
        known = {**self._namespaces, "xml": _XML}
        prefix = next(
            (key for key, uri in known.items() if uri == field.namespace and (key != "default" or not sign)), ""
        )
        return field.name if prefix in ("", "default") else f"{sign}{prefix}:{name}"
