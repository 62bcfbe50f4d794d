"""The buttons that do on the page what a problem advises for a terminal. Pure functions.

A reason can quote a partner or a message, so it never causes a button: the component, the code and the commands of a
problem do. A button only opens a page, and nothing is done before the person confirms there."""

from collections.abc import Iterator, Sequence
from typing import Final

from esb import remedies
from esb.admin.monitoring.incidents import route_of
from esb.remedies import Remedy

_LOST_SHARE: Final = "D475"
_VANISHED_ROWS: Final = "S691"


def list_remedies(component: str, code: str, commands: Sequence[str], position_key: str = "") -> list[Remedy]:
    """Returns the buttons of a problem or a note: first those for its commands, then those for its code and its
    component. `position_key` adds the button that resets a source.
    """
    translated = [remedy for command in dict.fromkeys(commands) for remedy in _translate_command(command)]
    reset = [remedies.RESET_SOURCE.of(name=component.partition(".")[2], key=position_key)] if position_key else []
    return [*translated, *_of_code(component, code), *reset, *_of_component(component)]


def _of_component(component: str) -> Iterator[Remedy]:
    kind, _, name = component.partition(".")
    match kind:
        case "restore":
            yield remedies.RESUME_BUS.of()
        case "clock":
            yield remedies.ACCEPT_TIME.of()
        case "counters":
            yield remedies.CONFIRM_COUNTERS.of()
        case "drift":
            yield remedies.ACCEPT_DRIFT.of(name=name)
        case "ack":
            yield remedies.CLOSE_INTERCHANGE.of(name=name.partition(".")[2])


def _translate_command(command: str) -> Iterator[Remedy]:
    """Yields the button that does the same as an `esb` command, if there is one."""
    match command.split()[1:]:
        case ["explain" | "trace", uid]:
            yield remedies.TRACE_MESSAGE.of(id=uid)
        case ["docs", topic]:
            yield remedies.READ_MANUAL.of(topic=topic)
        case ["held", "list", "--route" | "--target" as option, name]:
            yield remedies.SHOW_HELD.of(scope=option.removeprefix("--"), name=name)
        case ["resume", "bus"]:
            yield remedies.RESUME_BUS.of()
        case ["resume", "notice", name]:
            yield remedies.ACKNOWLEDGE.of(name=name)
        case ["messages", "replay", "--group", group, "--process-again"]:
            yield remedies.PROCESS_AGAIN.of(group=group)
        case ["messages", "replay", "--group", group, "--target", target]:
            yield remedies.SEND_AGAIN.of(name=group, key=target)


def _of_code(component: str, code: str) -> Iterator[Remedy]:
    kind, _, name = component.partition(".")
    if code == _LOST_SHARE and kind in ("route", "target"):
        yield remedies.ACCEPT_FOLDER[kind].of(name=route_of(component) or name)
    elif code == _VANISHED_ROWS and kind == "lookup":
        yield remedies.ACCEPT_ROWS.of(name=name)
