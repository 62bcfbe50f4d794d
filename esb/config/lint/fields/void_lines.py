"""Finds the lines of a field list that can check nothing in the body that a step gives them. Pure."""

from collections.abc import Iterator, Sequence
from typing import Final

from esb.config.lint.fields.body_state import BodyState
from esb.config.lint.fields.edited_paths import Advice
from esb.config.specs.components import StepSpec
from esb.message.trees.path_spelling import FormatNames, find_body_misspelling, find_misspelling
from esb.message.trees.tree_path import TreePath
from esb.message.trees.tree_rules import TreeRules

_XML_NAMES: Final = FormatNames(is_xml=True, has_prefixes=True)


def find_void_lines(
    contract: str, paths: Sequence[TreePath], body: BodyState, steps: Sequence[StepSpec]
) -> Iterator[Advice]:
    """Yields E375 for each line of a field list that can check nothing, because this body never has a value for it.

    `steps` are all steps of the route.
    """
    has_row_lines = any("rows" in path.keys[:2] for path in paths)
    for written in paths:
        path = written.with_steps(written.steps[1:]) if written.keys[:1] == ("body",) else written
        if not path.keys:
            continue
        if body.kind == "mapped":
            fault = _fault_after_map(path, body, steps)
        elif body.kind == "tree" and not body.changed:
            fault = _fault_of_rows(path, body, steps, has_row_lines=has_row_lines) or _fault_of_names(path, body)
        else:
            fault = ""
        if fault:
            reason, _, hint = fault.partition("; ")
            line = written.text.removeprefix("body").removeprefix(".")
            yield Advice("E375", f"the line {line} of contract {contract} can check nothing: {reason}", hint)


def _fault_of_names(path: TreePath, body: BodyState) -> str:
    rules = TreeRules.of(body.format)
    if find_body_misspelling(path.text, FormatNames(is_xml=rules.xml, is_numbered=True)) is not None:
        return ""  # W956 gives the right spelling
    if rules.line_fault is not None:
        return rules.line_fault(rules.in_message(path))
    found = find_misspelling(".".join(path.keys), "fields", _XML_NAMES) if rules.xml else None
    if found is not None and found.is_certain and not any(key.isdecimal() for key in path.keys):
        return f'no element of XML is named "{found.name}"; write each name from the root, with dots between them'
    return ""


def _fault_of_rows(path: TreePath, body: BodyState, steps: Sequence[StepSpec], *, has_row_lines: bool) -> str:
    """Says why a line does not fit the body because it has or lacks the prefix `rows.`; else "".

    A field list without any line about `rows` is reported as a whole.
    """
    is_about_rows = path.keys[0].partition("/")[0] == "rows"
    if body.has_only_rows:
        is_void = has_row_lines and not is_about_rows
        return 'before a split the body has only the field rows; begin the line with "rows."' if is_void else ""
    reads = [step for step in steps if step.effect.body == "read" and step.main_value == body.format]
    is_row = TreeRules.of(body.format).flat and all("rows" in step.codec_traits for step in reads)
    if reads and is_row and path.keys[0] == "rows" and len(path.keys) > 1:
        return 'after a split the body is one row; leave out "rows."'
    return ""


def _fault_after_map(path: TreePath, body: BodyState, steps: Sequence[StepSpec]) -> str:
    if body.fields is None or body.fields.shape.field(path.keys[0]) is not None:
        return ""
    for format in (str(step.main_value) for step in steps if step.effect.body == "written"):
        if TreeRules.of(format).is_own_path(path):
            return f"the result of a map is not {format} yet; name the contract in accepts of the target"
    return ""
