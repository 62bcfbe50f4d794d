"""The default of the option `attributes` of the step `map`: XML attributes are kept unless nothing can use them."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from esb.config.specs.components import StepSpec
from esb.config.specs.routes import CaseSpec, RecipientSpec
from esb.config.specs.targets import TargetSpec

_NAMES_ATTRIBUTE: Final = re.compile(r"""["'.]@""")


def with_attribute_defaults(
    steps: Sequence[StepSpec], cases: Sequence[CaseSpec], to: Sequence[RecipientSpec], targets: Mapping[str, TargetSpec]
) -> Iterator[StepSpec]:
    """Yields the steps, with `attributes = "warn"` in each `map` after which nothing can use XML attributes.

    `cases` and `to` follow these steps.
    """
    for index, step in enumerate(steps):
        if step.effect.map is not None and step.option("attributes", True) is None:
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
    writes = [step for step in steps if step.effect.body == "written"]
    writes_attributes = not writes or any("elements" in step.codec_traits for step in writes)
    if writes_attributes or not all(step.effect.reads_only_options for step in steps):
        return True
    return _NAMES_ATTRIBUTE.search(texts + repr([(step.options, step.condition) for step in steps])) is not None
