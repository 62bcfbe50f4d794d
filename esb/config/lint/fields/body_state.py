"""The facts that a check knows about a body, and how each kind of step changes them. Pure."""

from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.config.contracts.known_fields import KnownFields
from esb.config.lint.fields.table_columns import AddedRow
from esb.config.lint.fields.written_fields import WrittenBody
from esb.config.specs.components import StepSpec


class BodyState(Struct, frozen=True):
    """What the linter knows for certain about the body of a message at one step.

    `kind`: `bytes` as received, a `tree`, `mapped` (no format yet), `written` (bytes whose tree is still readable),
    `left` in the store because it is large, or `unknown`. `changed`: it differs from what was read as `format`.
    `fields`: its known fields. `header_once`: its header must stand only once in a file that joins several bodies.
    `text_format`: the format whose values are all texts, as long as no step has changed one.
    `may_be_empty`: it was read in a format in which it may be a list without items. `has_only_rows`: its only
    field is `rows`. `added_rows`: the rows of lookups and decision tables
    that steps have added. `output`: the changes that a later contract sees."""

    kind: Literal["bytes", "tree", "mapped", "written", "left", "unknown"] = "bytes"
    format: str = ""
    changed: bool = False
    fields: KnownFields | None = None
    header_once: bool = False
    text_format: str = ""
    may_be_empty: bool = False
    has_only_rows: bool = False
    added_rows: tuple[AddedRow, ...] = ()
    output: WrittenBody = WrittenBody()

    def is_like(self, other: BodyState) -> bool:
        """Whether two states have the same facts, apart from `added_rows` and `output`. A row of a table that is there
        has its columns.
        """
        return replace(self, added_rows=other.added_rows, output=other.output) == other


def text_format_after(step: StepSpec, body: BodyState) -> str:
    """The format whose values are all texts; "" once a step may have changed the type of one."""
    effect = step.effect
    if effect.body == "read":
        return str(step.main_value) if "texts" in step.codec_traits else ""
    if effect.contract is not None and "@" not in effect.contract:
        return ""  # one of several versions; a map may have converted it
    return body.text_format if effect.body in ("same", "written", "parts") and not effect.edits else ""


def state_after(step: StepSpec, body: BodyState) -> BodyState:
    """Returns what the linter knows about the body after a step has run, such as whether it is bytes or a tree."""
    effect = step.effect
    match effect.body:
        case "read":
            traits = step.codec_traits
            return BodyState(
                "tree", str(step.main_value), may_be_empty="lists" in traits, has_only_rows="rows" in traits
            )
        case "written":
            return BodyState("written" if body.kind != "left" else "unknown")  # reported once already
        case "mapped":
            return BodyState("mapped")
        case "same" | "parts" | "changed":
            changes = effect.body == "changed" or any(path.startswith("body") for path in effect.edits)
            body = replace(body, has_only_rows=False) if changes or effect.body == "parts" else body
            return replace(body, changed=True) if changes else body
        case "tree":
            return BodyState("tree", "json", may_be_empty=True)
        case "unwrapped":
            return BodyState()
        case "reference":
            return BodyState("left")
        case "unknown" | "inner":
            return BodyState("unknown")
