"""The buttons that do on the page what a problem advises for a terminal. Pure functions.

A reason can quote a partner or a message, so it never causes a button: the component, the code and the commands of a
problem do. A button only opens a page, and nothing is done before the person confirms there."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct

from esb.admin.monitoring.incidents import route_of
from esb.features.page.rendering import url


class Remedy(Struct, frozen=True):
    """A button of a problem, which links to a page. It is hidden from a person who may not call the method and path in
    `endpoint`.
    """

    label: str
    address: str
    endpoint: tuple[str, str] | None = None


class Decision(Struct, frozen=True, kw_only=True):
    """An action that ends a problem. It posts `fields` to `path`, and the name of its subject as `name_field`."""

    label: str
    effect: str
    path: str
    name_field: str = ""
    fields: Mapping[str, str] = {}


_NEW_FOLDER: Final = "Do this only if the folder has moved for good. esb uses it as it is now, and ends a pause."
DECISIONS: Final = {
    "notice": Decision(
        label="Acknowledge",
        effect="The notice ends, and nothing is sent. If its messages need a repair, process them again first.",
        path="/resume",
        name_field="name",
        fields={"scope": "notice"},
    ),
    "resend": Decision(
        label="Send again",
        effect="The target gets the messages of this notice once more, with new IDs. First check that it has not "
        "processed them, and that they overwrite no newer value.",
        path="/replays",
        name_field="group",
        fields={"kind": "delivered"},
    ),
    "restore": Decision(
        label="Resume the bus",
        effect="Routes and targets continue. Deliveries that were sent after the backup may be sent a second time.",
        path="/resume",
        fields={"scope": "bus"},
    ),
    "clock": Decision(
        label="Accept the time",
        effect="Check the clock of the machine first. Messages then expire by the new time.",
        path="/resume",
        fields={"scope": "clock"},
    ),
    "route-folder": Decision(
        label="Accept the folder", effect=_NEW_FOLDER, path="/resume", name_field="name", fields={"scope": "route"}
    ),
    "target-folder": Decision(
        label="Accept the folder", effect=_NEW_FOLDER, path="/resume", name_field="name", fields={"scope": "target"}
    ),
    "lookup": Decision(
        label="Accept the new rows",
        effect="Check the table first. esb reads it now, and messages no longer find the rows that it lacks.",
        path="/resume",
        name_field="name",
        fields={"scope": "lookup"},
    ),
    "drift": Decision(
        label="Accept as normal",
        effect="The changes in the messages of this route are not reported again.",
        path="/quality/agree",
        name_field="route",
    ),
    "ack": Decision(
        label="Close the interchange",
        effect="Settle it with the partner first. esb stops reporting it, and does not send it again.",
        path="/acks/close",
        name_field="ids",
    ),
    "counters": Decision(
        label="Confirm the counters",
        effect="All counters continue. First set each one whose next number a partner already has, under System.",
        path="/counters/confirm",
    ),
    "counter": Decision(
        label="Set the counter",
        effect="Give a number above the last one that the partner has received.",
        path="/counters/set",
        name_field="name",
    ),
    "source": Decision(
        label="Reset the source",
        effect="The source reads from the new position. An earlier one can repeat messages. A later one skips some.",
        path="/sources/reset",
        name_field="name",
    ),
}
_LOST_SHARE: Final = "D475"
_VANISHED_ROWS: Final = "S691"


def list_remedies(component: str, code: str, commands: Sequence[str], position_key: str = "") -> list[Remedy]:
    """Returns the buttons of a problem or a note: first those for its commands, then those for its code and its
    component. `position_key` adds the button that resets a source.
    """
    translated = [remedy for command in dict.fromkeys(commands) for remedy in _translate_command(command)]
    reset = [_decide("source", component.partition(".")[2], position_key)] if position_key else []
    return [*translated, *_of_code(component, code), *reset, *_of_component(component)]


def _decide(kind: str, name: str = "", key: str = "") -> Remedy:
    """Builds the button that opens the confirmation page of a decision."""
    decision = DECISIONS[kind]
    return Remedy(f"{decision.label}…", url("/ui/problems", kind, name=name, key=key), ("POST", decision.path))


def _of_component(component: str) -> Iterator[Remedy]:
    kind, _, name = component.partition(".")
    if kind in ("restore", "clock", "counters", "drift"):
        yield _decide(kind, name)
    elif kind == "ack":
        yield _decide(kind, name.partition(".")[2])


def _translate_command(command: str) -> Iterator[Remedy]:
    """Yields the button that does the same as an `esb` command, if there is one."""
    match command.split()[1:]:
        case ["explain" | "trace", uid]:
            yield Remedy("Open the message", url("/ui/messages", uid))
        case ["docs", topic]:
            yield Remedy("Read the manual", url("/ui/help", q=topic))
        case ["held", "list", "--route" | "--target" as option, name]:
            yield Remedy("Show the held items", url("/ui/held", **{option.removeprefix("--"): name}))
        case ["resume", "bus"]:
            yield _decide("restore")
        case ["resume", "notice", name]:
            yield _decide("notice", name)
        case ["messages", "replay", "--group", group, "--process-again"]:
            yield Remedy("Process again", url("/ui/process-again", group=group), ("GET", "/process-again"))
        case ["messages", "replay", "--group", group, "--target", target]:
            yield _decide("resend", group, target)


def _of_code(component: str, code: str) -> Iterator[Remedy]:
    kind, _, name = component.partition(".")
    if code == _LOST_SHARE and kind in ("route", "target"):
        yield _decide(f"{kind}-folder", route_of(component) or name)
    elif code == _VANISHED_ROWS and kind == "lookup":
        yield _decide(kind, name)
