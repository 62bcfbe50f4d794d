"""Shows where a stored or planned delivery goes: the options of its target that have values of the message."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from esb.admin.access.redactor import Redactor
from esb.engine.delivery.delivery_builder import compile_templates
from esb.engine.routing.compiled_route import fill_template
from esb.engine.routing.component_services import BusServices
from esb.message.delivery_marks import UNCORRECTED_KEY, planned_values
from esb.redaction import one_line

MAX_ADDRESS_CHARS: Final = 500


def describe_address(
    services: BusServices | None, target: str, values: Mapping[str, str], redactor: Redactor
) -> list[str]:
    """Returns a line such as `name = N-2.json` for each option with placeholders, and the note of a correction."""
    spec = None if services is None else services.config.targets.get(target)
    planned = planned_values(values)
    if services is None or spec is None or not planned:
        return []
    redactor = redactor.with_placeholders(planned)
    lines = []
    for receiver in (spec, *filter(None, map(services.config.targets.get, spec.members))):
        for option, (template, quote) in compile_templates(receiver, services.environment.compile_template).items():
            if template.constant is None:
                with suppress(KeyError):  # the target has got this placeholder later
                    text = redactor.redact_text(fill_template(template, quote, planned))
                    lines.append(f"{option} = {one_line(text, MAX_ADDRESS_CHARS)}")
    return lines + warn_of_uncorrected(values)


def warn_of_uncorrected(values: Mapping[str, str]) -> list[str]:
    """Returns the warning that a correction has not reached some placeholders of a delivery, if that is so."""
    if UNCORRECTED_KEY not in values:
        return []
    return [f"the address keeps its old value of {values[UNCORRECTED_KEY]}, which the corrected body cannot change"]
