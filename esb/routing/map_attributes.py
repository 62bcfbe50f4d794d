"""The default of the option `attributes` of the step `map`: XML attributes are kept unless nothing can use them."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from esb.config.model import CaseSpec, RecipientSpec, StepSpec, TargetSpec

_NAMES_ATTRIBUTE: Final = re.compile(r"""["'.]@""")
_TRANSPARENT_STEPS: Final = frozenset(
    {"write", "set", "remove", "keep", "check", "log", "split", "gather", "resequence", "delay", "expire", "sample"}
)
"""Steps whose options show all attributes that they read."""


def with_attribute_defaults(
    steps: Sequence[StepSpec], cases: Sequence[CaseSpec], to: Sequence[RecipientSpec], targets: Mapping[str, TargetSpec]
) -> Iterator[StepSpec]:
    """The steps, with `attributes = "warn"` in each `map` whose result needs none. `cases` and `to` follow them."""
    for index, step in enumerate(steps):
        if step.component.name == "map" and getattr(step.options, "attributes", True) is None:
            recipients = [*to, *(item for case in cases for item in case.to)]
            reached = [targets[item.target] for item in recipients if item.target and item.target in targets]
            later = list(steps[index + 1 :])
            if len(reached) == len(recipients):  # another route may write any format
                later += [item for case in cases for item in case.do]
                later += [item for recipient in recipients for item in recipient.do]
                later += [item for target in reached for item in target.do]
            texts = repr([[case.when for case in cases], [(item.options, item.order_by) for item in reached]])
            if not _may_use_attributes(later, texts):
                step = replace(step, options=replace(step.options, attributes="warn"))
        yield step


def _may_use_attributes(steps: Sequence[StepSpec], texts: str) -> bool:
    formats = {step.options.format for step in steps if step.component.name == "write"}
    if not formats or "xml" in formats or any(step.component.name not in _TRANSPARENT_STEPS for step in steps):
        return True
    return _NAMES_ATTRIBUTE.search(texts + repr([(step.options, step.condition) for step in steps])) is not None
