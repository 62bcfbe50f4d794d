"""The notices of a bus as entries of its status."""

from __future__ import annotations

from typing import Final

from esb.admin.control_bus import ControlBus
from esb.admin.serializers import InformationJson, ProblemJson
from esb.engine.notices import notice_reason, notice_title

MAX_SHOWN_NOTICES: Final = 10
"""Of the problems, and again of the information."""


def notice_problems(control: ControlBus) -> list[ProblemJson]:
    """The first notices of results that are probably wrong. The bus stays ready."""
    return [
        {
            "component": entry["component"],
            "state": "degraded",
            "title": entry["title"],
            "reason": entry["reason"],
            "command": entry["command"],
        }
        for entry in list_notices(control, is_information=False)
    ]


def list_notices(control: ControlBus, *, is_information: bool) -> list[InformationJson]:
    """The first notices of one kind. Only title and command name the message, so that equal entries of several workers
    become one."""
    notices = [] if control.bus is None else control.bus.notices.list_open()
    chosen = [(made, problem) for made, problem in notices if made.guess.is_information == is_information]
    return [
        {
            "component": f"{'format' if made.guess.difference else 'guess'}.{made.route}".rstrip("."),
            "title": notice_title(made),
            "reason": notice_reason(control.config, problem),
            "command": f"esb explain {made.uid}" if made.uid else f"esb docs {problem.code}",
        }
        for made, problem in chosen[:MAX_SHOWN_NOTICES]
    ]
