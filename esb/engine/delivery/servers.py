"""Finds out whether the deliveries of a target go to one server, and which server a delivery has chosen."""

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from esb.config.specs.targets import TargetSpec
from esb.engine.delivery.hold_back import ALL_SERVERS
from esb.engine.routing.compiled_route import fill_template
from esb.errors import MessageError
from esb.expressions import TemplateProgram
from esb.expressions.program import root_of

_SERVER_FROM_MESSAGE: Final = re.compile(r"([A-Z]+ +)?([\w+]*://[^/?]*|\w*)\{")
"""Matches an address with a placeholder before its path, such as `POST https://{tenant}.example.com/orders`."""
_SERVER: Final = re.compile(r"(?:[A-Z]+ +)?(?:[\w+]*://)?([^/?]*)")
_BEFORE_SERVER_END: Final = re.compile(r"[^/]*://[^/?]*")


def _has_server_from_message(spec: TargetSpec) -> bool:
    address = str(getattr(spec.options, spec.component.main or "", ""))
    return _SERVER_FROM_MESSAGE.match(address) is not None


def has_one_server(spec: TargetSpec) -> bool:
    """Whether all deliveries are known to need the same connection. Another author's plugin may choose it freely."""
    return spec.component.trusted and not spec.members and not _has_server_from_message(spec)


def with_present_server(
    spec: TargetSpec, templates: Mapping[str, tuple[TemplateProgram, str | None]], variables: Mapping[str, Any]
) -> Mapping[str, tuple[TemplateProgram, str | None]]:
    """Returns the templates with the present values of the variables that name the server, as in `https://{var.host}`.

    With its planned values, a waiting delivery would take the secret of a new server to the former one.
    """
    main = spec.component.main or ""
    if main not in templates:
        return templates
    program, quote = templates[main]
    segments = list(program.segments)
    before = ""
    for index, segment in enumerate(program.segments):
        if isinstance(segment, str):
            before += segment
        elif _BEFORE_SERVER_END.fullmatch(before) and set(map(root_of, segment.fields)) == {"var"}:
            with suppress(MessageError):  # planning reports it
                segments[index] = segment.text_value({"var": variables}, quote)
    return {**templates, main: (TemplateProgram(program.text, tuple(segments)), quote)}


def server_finder(
    spec: TargetSpec, templates: Mapping[str, tuple[TemplateProgram, str | None]]
) -> Callable[[Mapping[str, str]], str]:
    """Returns the function that gives the server for the values of a delivery, or ALL_SERVERS if it has no choice.

    `templates` is the result of `compile_templates`.
    """
    template = templates.get(spec.component.main or "")
    if template is None or not _has_server_from_message(spec):
        return lambda values: ALL_SERVERS
    program, quote = template

    def find_server(values: Mapping[str, str]) -> str:
        try:
            address = fill_template(program, quote, values)
        except KeyError:  # its attempt parks it
            return ALL_SERVERS
        return str(_SERVER.findall(address)[0]).lower()

    return find_server
