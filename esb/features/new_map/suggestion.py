"""Suggests the maps between pairs of samples. This is the feature's interface for the command and for other features.

`matching.py` finds an outline, `map_text.py` writes it, and `trial.py` runs the text. A rule that does not give the
wanted value there becomes a gap."""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final
from zoneinfo import ZoneInfo

from msgspec import Struct
from msgspec.structs import replace

from esb.config.marks import MapMark, read_marks
from esb.features.new_map.expression import Expression, compose, refs_of, spell
from esb.features.new_map.map_text import LookupOffer, MapWriter, format_step, with_doubt
from esb.features.new_map.matching import find_outline
from esb.features.new_map.outline import Each, Fields, MapGap, MapRule, Node, walk, with_gaps, with_texts, without_lists
from esb.features.new_map.project_tables import NO_TABLES, ProjectTables
from esb.features.new_map.route_key import find_route_keys
from esb.features.new_map.samples import (
    SampleDocument,
    Side,
    UnusableSample,
    make_read_step,
    make_write_step,
    read_side,
)
from esb.features.new_map.schemas import TargetSchema
from esb.features.new_map.scopes import Keys
from esb.features.new_map.table_choice import list_used_tables
from esb.features.new_map.trial import MapTrial, mark_order, open_codecs
from esb.groups import group_pairs
from esb.message.shapes.shape import UNKNOWN_SHAPE, Shape, ShapeField
from esb.plugin.registry import Registry
from esb.redaction import printable

_MAX_TRIALS: Final = 24
_STEPS_ON_ONE_LINE: Final = 110


class Suggestion(Struct, frozen=True, kw_only=True):
    """The maps and steps that are proposed for a route, with their guesses and gaps.

    `maps` is the TOML of all maps, and of the lookups that they need and the project has not declared. `steps` and
    `keys` are for a route that uses them. The lines of the `marks` are those in `maps`. No rule there uses one of the
    `lookups` yet. `results` are what the steps make of each sample.
    """

    maps: str
    steps: Sequence[Mapping[str, Any]]
    keys: Mapping[str, str]
    marks: Sequence[MapMark]
    lookups: Sequence[LookupOffer]
    results: Sequence[bytes]
    field_count: int
    """The number of different fields in the wanted samples."""

    @property
    def steps_text(self) -> str:
        """The steps as a value of TOML."""
        return format_steps(self.steps)


def suggest_maps(
    name: str,
    pairs: Sequence[tuple[SampleDocument, SampleDocument]],
    registry: Registry,
    *,
    time_zone: str = "UTC",
    taken: Collection[str] = (),
    project: ProjectTables = NO_TABLES,
    shape: TargetSchema | None = None,
    accepts: TargetSchema | None = None,
) -> Suggestion:
    """Infers the maps that make the second sample of each pair from the first.

    Their names and those of the lookups begin with `name`, and are not among `taken`. `time_zone` is that of the bus.
    Rules may look values up in the tables of the `project`. `shape` is the schema of the input, and `accepts` that of
    the result. Raises UnusableSample.

    It reads and changes no project. It computes for up to some seconds, and cannot be called in an event loop.
    """
    make_codec = open_codecs(registry, time_zone)
    sources = [pair[0] for pair in pairs]
    source = read_side(sources, make_codec, is_wanted=False)
    wanted = read_side([pair[1] for pair in pairs], make_codec, is_wanted=True)
    source = replace(source, shape=shape.shape) if shape else source
    wanted = replace(wanted, shape=accepts.shape) if accepts else wanted
    outline = find_outline(source, wanted, ZoneInfo(time_zone), project.tables)
    outline = with_optional(outline, wanted.shape, [source.shape])
    has_lists = any(isinstance(node, Each) for _, node in walk(outline))
    is_one_row = source.has_rows and not has_lists and all(len(tree["rows"]) == 1 for tree in source.trees)
    if is_one_row and source.format == "xlsx":  # its read step cannot count the rows
        outline = with_doubt(outline, "taken from the first row; further rows are left out")
    tables = list_used_tables(outline, project.tables)
    taken = {*taken, *(table.name for table in tables if table.name != name)}
    trial = MapTrial(sources, wanted, registry, time_zone, tables, shape.files if shape else {})
    # Spares the log its warnings about attributes that are left out. For XML each rule says that itself.
    quiet = {"attributes": False} if source.format == "xml" and wanted.format != "xml" else {}
    for _ in range(_MAX_TRIALS):
        _require_rule(outline, wanted)
        writer = MapWriter(name, wanted.format, taken)
        write = make_write_step(wanted, pairs[0][1], needs_columns=True, may_be_null=source.has_types)
        first, *others = writer.write_root(outline)
        read = make_read_step(source, is_one_row=is_one_row) | ({"shape": shape.contract} if shape else {})
        steps = [read, first | quiet, *others, write]
        outcome = trial.run(writer.lines, format_steps(steps))
        faults = _find_rules_at_fault(outline, outcome.faults) if outcome.results else outcome.faults
        if not faults and outcome.results:
            maps = "".join(f"{line.text}\n" for line in writer.lines)
            maps += mark_order([pair[1] for pair in pairs], outcome.results, wanted, make_codec)
            maps += _write_tables(outline, project, has_offers=bool(writer.offers))
            count = len({without_lists(path) for path, node in walk(outline) if isinstance(node, (MapRule, MapGap))})
            return Suggestion(
                maps=maps,
                steps=steps,
                marks=read_marks(maps),
                lookups=writer.offers,
                results=outcome.results,
                field_count=count,
                keys=find_route_keys(source),
            )
        as_texts = with_texts(outline, faults) if shape or source.format == "xml" else outline
        outline = with_gaps(outline, faults) if as_texts == outline else as_texts
    raise UnusableSample(f"no map is known that makes {wanted.name}: {next(iter(outcome.faults.values()))}")


def _write_tables(outline: Node, project: ProjectTables, *, has_offers: bool) -> str:
    """Returns the TOML of the used lookups that the project has not declared yet.

    If lookups are offered, comments name the table files that could not be tried.
    """
    sections = [f"\n{table.section}" for table in list_used_tables(outline, project.tables) if not table.is_declared]
    return "".join([*sections, *(f"\n# {printable(reason)}\n" for reason in project.unread if has_offers)])


def _require_rule(outline: Node, wanted: Side) -> None:
    if not any(isinstance(node, (MapRule, Each)) for _, node in walk(outline)):
        reason = next((node.reason for _, node in walk(outline) if isinstance(node, MapGap)), "")
        raise UnusableSample(f"{wanted.name} has no field with a rule: {reason}. Both must show the same document")


def _find_rules_at_fault(outline: Node, differences: Mapping[Keys, str]) -> dict[Keys, str]:
    """Assigns each difference to the nearest outline node at or above it, unless a gap there explains it."""
    nodes = group_pairs((without_lists(path), node) for path, node in walk(outline))
    faults = {}
    for path, reason in differences.items():
        known = next(path[:length] for length in range(len(path), -1, -1) if path[:length] in nodes)
        if not any(isinstance(below, MapGap) for node in nodes[known] for _, below in walk(node)):
            faults[known] = reason
    return faults


def format_steps(steps: Sequence[Mapping[str, Any]]) -> str:
    """Writes steps as a value of TOML: on one line if they are short."""
    texts = [format_step(dict(step)) for step in steps]
    if sum(map(len, texts)) <= _STEPS_ON_ONE_LINE:
        return f"[{', '.join(texts)}]"
    return "[\n" + "".join(f"  {text},\n" for text in texts) + "]"


def with_optional(node: Node, wanted: Shape, scopes: Sequence[Shape]) -> Node:
    """Wraps each proven rule in `optional()` if both schemas allow its field to be absent.

    `scopes` are the shapes of the body, and of the item of each list around the node.
    """
    if isinstance(node, Each) and not node.by:
        fields = _follow(node.items, scopes) if len(node.items) == 1 else []
        item = fields[-1].shape if fields else UNKNOWN_SHAPE
        return replace(node, item=with_optional(node.item, wanted, [*scopes, item]))
    if not isinstance(node, Fields):
        return node
    chosen = {name for choice in wanted.choices() for branch in choice for name in branch}
    children = dict(node.fields)
    for key, child in node.fields.items():
        field = wanted.field(key) or wanted.field(re.sub(r"[\w.-]+:", "", key))
        if field and not field.least and field.name not in chosen and isinstance(child, MapRule) and not child.doubt:
            may_lack = any(not one.least for one in _follow(child.expression, scopes))
            if may_lack and "optional" not in spell(child.expression):
                children[key] = replace(child, expression=compose("optional({})", child.expression))
        else:
            children[key] = with_optional(child, field.shape if field else UNKNOWN_SHAPE, scopes)
    return Fields(children)


def _follow(expression: Expression, scopes: Sequence[Shape]) -> list[ShapeField]:
    """Returns the schema's fields along an expression's only path; [] if a step is unknown or selects items."""
    refs = refs_of(expression)
    if len(refs) != 1 or refs[0].variable not in ("body", "item") or refs[0].depth >= len(scopes):
        return []
    shape = scopes[refs[0].depth if refs[0].variable == "item" else 0]
    fields = []
    for step in refs[0].steps:
        if (field := shape.field(step.removeprefix(".").removeprefix('["').removesuffix('"]'))) is None:
            return []
        shape = field.shape
        fields.append(field)
    return fields
