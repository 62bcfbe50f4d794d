"""Remedies: what a person can do about a problem, a wait or a refusal, as data. Pure.

A sentence says what is wrong, and names no command. The terminal prints the remedies with `format_remedy`, and the page
draws them with the macro `remedies` of `ui.html`. Only code makes a remedy, so a partner's words never become a button.
"""

import shlex
from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated, Final, TypedDict
from urllib.parse import quote, urlencode

from msgspec import Struct

CONFIRMATION_PAGE: Final = "/ui/problems"
SETTING_PAGE: Final = "/ui/setting"


class Remedy(TypedDict):
    """One thing that a person can do. It is made by `RemedyKind.of` or `change_setting`."""

    label: str
    command: str
    """The command line; "" if only the page can do it."""
    page: str
    """The address that the button opens; "" if only a terminal can do it."""
    endpoint: str
    """The method and the path that it calls, such as `POST /resume`. The button needs the right to it."""
    fields: dict[str, str]
    """The parameters for the endpoint."""
    setting: str
    """The place to change, such as `target.erp.off`."""


def _join_distinct(lists: Iterable[Sequence[Remedy]]) -> list[Remedy]:
    return list({repr(remedy): remedy for remedies in lists for remedy in remedies}.values())


Remedies = Annotated[list[Remedy], _join_distinct]
"""The field of a response, with the most helpful remedy first. Equal ones of several workers become one."""


class RemedyKind(Struct, frozen=True):
    """A kind of remedy. `command`, `page` and `fields` have placeholders such as `{name}`, which `of` fills.

    A kind with an `effect` needs no page of its own: a common page shows the effect, asks for a reason, and posts
    the `fields` to the `endpoint`. `kind` is its name in the address of that page. A feature lists such kinds in
    `PagePart.actions`.
    """

    label: str
    command: str = ""
    """The words after `esb`."""
    page: str = ""
    endpoint: str = ""
    fields: Mapping[str, str] = frozendict()
    kind: str = ""
    effect: str = ""

    def of(self, **values: str) -> Remedy:
        """Returns the remedy for these values, which are the names that the configuration has now."""
        words = [word.format_map(values) for word in self.command.split()]
        quoted = {name: quote(value, safe="", errors="backslashreplace") for name, value in values.items()}
        page = _build_address(f"{CONFIRMATION_PAGE}/{self.kind}", values) if self.effect else ""
        return {
            "label": f"{self.label}…" if self.effect else self.label,
            "command": shlex.join(["esb", *words]) if words else "",
            "page": page or self.page.format_map(quoted),
            "endpoint": self.endpoint,
            "fields": {name: text.format_map(values) for name, text in self.fields.items()},
            "setting": "",
        }


def _build_address(path: str, query: Mapping[str, str]) -> str:
    given = {name: value for name, value in query.items() if value}
    return f"{path}?{urlencode(given, errors='backslashreplace')}" if given else path


def change_setting(label: str, *place: str) -> Remedy:
    """Returns the remedy that changes a setting, such as `"target", "erp", "off"`.

    Its link opens the cell if a row of a table has made that part, and else the draft of the configuration.
    """
    setting = ".".join(place)
    page = _build_address(SETTING_PAGE, {"place": setting})
    endpoint = "GET /config/setting"
    return {"label": label, "command": "esb plan", "page": page, "endpoint": endpoint, "fields": {}, "setting": setting}


def format_remedy(remedy: Remedy) -> str:
    """Returns a remedy as a terminal shows it: `Resume: esb resume target erp`."""
    label = remedy["label"].removesuffix("…")
    if remedy["setting"]:
        return f"{label}: edit {remedy['setting']}, then run {remedy['command']}"
    return f"{label}: {remedy['command']}"


def with_commands(text: str, remedies: Sequence[Remedy]) -> str:
    """Returns a text for a terminal, a log or a notification, followed by the remedies that have a command."""
    commands = [format_remedy(remedy) for remedy in remedies if remedy["command"]]
    sentences = [text.removesuffix("."), *commands] if commands else [text]
    return ". ".join(filter(None, sentences))


def first_command(remedies: Sequence[Remedy], default: str = "esb status") -> str:
    """Returns the command to begin with, for the fields `next` and `command` of a response."""
    return next((remedy["command"] for remedy in remedies if remedy["command"]), default)


OPEN_MESSAGE: Final = RemedyKind("Open the message", "messages show {id}", "/ui/messages/{id}")
TRACE_MESSAGE: Final = RemedyKind("Open the message", "trace {id}", "/ui/messages/{id}")
EXPLAIN_MESSAGE: Final = RemedyKind("Open the message", "explain {id}", "/ui/messages/{id}")
OPEN_HELD: Final = RemedyKind("Open the held item", "held show {id}", "/ui/messages/{id}")
SHOW_HELD: Final = RemedyKind("Show the held items", "held list --{scope} {name}", "/ui/held?{scope}={name}")
SHOW_ALL_HELD: Final = RemedyKind("Show the held items", "held list", "/ui/held")
SHOW_WAITING: Final = RemedyKind("Open the target", "waiting --target {name}", "/ui/targets/{name}")
SHOW_STATUS: Final = RemedyKind("Open the overview", "status", "/")
SHOW_NOTICES: Final = RemedyKind("Show the notices", "status --all", "/")
SHOW_NODES: Final = RemedyKind("Show the nodes", "nodes", "/ui/system", "GET /nodes")
SHOW_COUNTERS: Final = RemedyKind("Show the counters", "counters", "/ui/system", "GET /counters")
SHOW_PLUGINS: Final = RemedyKind("Show the plugins", "plugin list", "/ui/system", "GET /system")
SHOW_HISTORY: Final = RemedyKind("Show the history", "history", "/ui/config", "GET /config")
READ_MANUAL: Final = RemedyKind("Read the manual", "docs {topic}", "/ui/help?q={topic}")
PLAN: Final = RemedyKind("Plan the change", "plan", "/ui/config/plan", "GET /plan")
APPLY: Final = RemedyKind("Apply the change", "apply", "/ui/config/plan", "POST /apply")
CHECK: Final = RemedyKind("Check the configuration", "check", "/ui/config/plan", "GET /plan")
START_BUS: Final = RemedyKind("Start the bus", "run")
PROBE: Final = RemedyKind("Probe", "probe {name}", "/ui/targets/{name}", "POST /probe", {"target": "{name}"})
PROBE_CONNECTION: Final = RemedyKind(
    "Probe", "probe {subject}", "/ui/connections/{name}", "POST /probe", {"target": "connection.{name}"}
)
SHOW_ACCOUNT: Final = RemedyKind("Find the difference", "account")
RETRY_NOW: Final = RemedyKind(
    "Retry now", "waiting now {name}", "/ui/targets/{name}", "POST /now", {"target": "{name}"}
)
RUN_SOURCE: Final = RemedyKind("Run now", "sources run {name}", "/ui/routes/{route}", "POST /sources/run")
RESUME: Final = RemedyKind(
    "Resume", "resume {scope} {name}", "/ui/{scope}s/{name}", "POST /resume", {"scope": "{scope}", "name": "{name}"}
)
PROCESS_AGAIN: Final = RemedyKind(
    "Process again",
    "messages replay --group {group} --process-again",
    "/ui/process-again?group={group}",
    "GET /process-again",
)
COMPARE_ROUTE: Final = RemedyKind(
    "Compare the messages",
    "messages replay --route {name} --process-again --diff",
    "/ui/process-again?route={name}",
    "GET /process-again",
)

ACKNOWLEDGE: Final = RemedyKind(
    "Acknowledge",
    "resume notice {name}",
    endpoint="POST /resume",
    fields={"scope": "notice", "name": "{name}"},
    kind="notice",
    effect="The notice ends, and nothing is sent. If its messages need a repair, process them again first.",
)
SEND_AGAIN: Final = RemedyKind(
    "Send again",
    "messages replay --group {name} --target {key}",
    endpoint="POST /replays",
    fields={"kind": "delivered", "group": "{name}", "target": "{key}"},
    kind="resend",
    effect="The target gets the messages of this notice once more, with new IDs. First check that it has not "
    "processed them, and that they overwrite no newer value.",
)
RESUME_BUS: Final = RemedyKind(
    "Resume the bus",
    "resume bus",
    endpoint="POST /resume",
    fields={"scope": "bus"},
    kind="restore",
    effect="Routes and targets continue. Deliveries that were sent after the backup may be sent a second time.",
)
ACCEPT_TIME: Final = RemedyKind(
    "Accept the time",
    "resume clock",
    endpoint="POST /resume",
    fields={"scope": "clock"},
    kind="clock",
    effect="Check the clock of the machine first. Messages then expire by the new time.",
)
ACCEPT_FOLDER: Final = frozendict(
    {
        scope: RemedyKind(
            "Accept the folder",
            f"resume {scope} {{name}}",
            endpoint="POST /resume",
            fields={"scope": scope, "name": "{name}"},
            kind=f"{scope}-folder",
            effect="Do this only if the folder has moved for good. esb uses it as it is now, and ends a pause.",
        )
        for scope in ("route", "target")
    }
)
ACCEPT_ROWS: Final = RemedyKind(
    "Accept the new rows",
    "resume lookup {name}",
    endpoint="POST /resume",
    fields={"scope": "lookup", "name": "{name}"},
    kind="lookup",
    effect="Check the table first. esb reads it now, and messages no longer find the rows that it lacks.",
)
ACCEPT_DRIFT: Final = RemedyKind(
    "Accept as normal",
    "quality agree {name}",
    endpoint="POST /quality/agree",
    fields={"route": "{name}"},
    kind="drift",
    effect="The changes in the messages of this route are not reported again.",
)
CLOSE_INTERCHANGE: Final = RemedyKind(
    "Close the interchange",
    "acks close {name}",
    endpoint="POST /acks/close",
    fields={"ids": "{name}"},
    kind="ack",
    effect="Settle it with the partner first. esb stops reporting it, and does not send it again.",
)
CONFIRM_COUNTERS: Final = RemedyKind(
    "Confirm the counters",
    "counters confirm",
    endpoint="POST /counters/confirm",
    kind="counters",
    effect="All counters continue. First set each one whose next number a partner already has, under System.",
)
SET_COUNTER: Final = RemedyKind(
    "Set the counter",
    "counters set {name} NUMBER",
    endpoint="POST /counters/set",
    fields={"name": "{name}"},
    kind="counter",
    effect="Give a number above the last one that the partner has received.",
)
RESET_SOURCE: Final = RemedyKind(
    "Reset the source",
    "sources reset {name} --set {key}=VALUE",
    endpoint="POST /sources/reset",
    fields={"name": "{name}"},
    kind="source",
    effect="The source reads from the new position. An earlier one can repeat messages. A later one skips some.",
)
SEEK_SOURCE: Final = RemedyKind(
    "Reset the source",
    "sources reset {name} --offset OFFSET",
    endpoint="POST /sources/seek",
    fields={"name": "{name}"},
    kind="offset",
    effect="Pause the route first. esb then sets the position at the broker. Messages that are read again are "
    "delivered again, and messages that are skipped are never read.",
)
REPLAY_EVENTS: Final = RemedyKind(
    "Replay the events",
    "topics replay {name} --from TIME",
    endpoint="POST /topics/replay",
    fields={"name": "{name}"},
    kind="events",
    effect="The subscription gets the events since this time as new messages, so the targets of its route can get "
    "them a second time. Other subscriptions are not affected.",
)
FORGET_NODE: Final = RemedyKind(
    "Forget the node",
    "nodes forget {name}",
    endpoint="POST /nodes/forget",
    fields={"name": "{name}"},
    kind="node",
    effect="Do this only if the node will never come back. The other nodes stop waiting for it, and take over its "
    "work without its store.",
)
TEST_CHANNEL: Final = RemedyKind(
    "Send a test",
    "alerts test {name}",
    endpoint="POST /alerts/test",
    fields={"channel": "{name}"},
    kind="channel",
    effect="The channel gets one test notification now, which its readers will see. No incident is opened.",
)
RECLAIM: Final = RemedyKind(
    "Reclaim",
    "reclaim {name}",
    endpoint="POST /reclaim",
    fields={"target": "{name}"},
    kind="reclaim",
    effect="Do this only if the broker has lost the queue's messages. Its deliveries are handed over again, so one "
    "that is still there may be sent twice.",
)
