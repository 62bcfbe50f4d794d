"""The groups of commands in `esb help all` and `docs/reference/commands.md`, and hints for habits of other tools."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Sequence
from typing import Final

EVERYDAY: Final = (
    "init", "check", "test", "run", "page", "send", "status", "messages", "trace", "dead", "tables", "apply",
)  # fmt: skip
"""The commands in `esb --help`, in the order in which a new user needs them."""
GROUPS: Final = {
    "Without a bus": (
        "They need no running bus.",
        (
            *("init", "new", "check", "fmt", "render", "graph", "test", "mock", "explain", "eval", "convert"),
            *("catalog", "docs", "help"),
            *("record", "plugin", "library", "contracts", "schemas", "lookups", "key", "user", "secrets", "doctor"),
        ),
    ),
    "Monitoring": (
        "They send a request to the admin address of the running bus, or read the store of a stopped one.",
        (
            "status",
            "alerts",
            "top",
            "report",
            "account",
            "quality",
            "messages",
            "trace",
            "tail",
            "waiting",
            "sources",
            "topics",
            "counters",
            "acks",
            "compare",
            "nodes",
        ),
    ),
    "The running configuration": (
        "`esb plan` shows what a change does, `esb apply` makes the change while the bus runs.",
        ("plan", "approve", "apply", "canary", "history", "rollback", "tables"),
    ),
    "Control": (
        "Each action is written to the journal of actions, with its reason and the person. `actions`, `now`, "
        "`release`, `replay`, `discard` and `edit` also work on a stopped bus. The others need a running bus.",
        ("run", "page", "send", "now", "reclaim", "pause", "resume", "drain", "actions", "audit", "probe"),
    ),
    "Backup": (
        "The backup contains the store. Back up the configuration, its folders and its secrets as files.",
        ("backup", "restore"),
    ),
    "Personal data": (
        "A subject is a person, named by a business key. The commands also work on a stopped bus.",
        ("subject",),
    ),
    "Dead letters, parked and quarantined messages": (
        "Lists also work on a stopped bus. `parked` and `quarantine` have the same subcommands as `dead`; "
        "`quarantine` also has `waive`.",
        ("dead", "parked", "quarantine", "replays"),
    ),
}
"""The description and the commands of each group, by title."""
COMMAND_HINTS: Final = {
    **dict.fromkeys(("ui", "web", "gui", "open", "dashboard", "console", "login"), "esb page"),
    **dict.fromkeys(("search", "find", "grep"), "esb trace KEY for one message, esb messages search for many"),
    **dict.fromkeys(("resend", "reprocess"), "esb messages replay ID for a delivered message, else esb dead replay"),
    **dict.fromkeys(("routes", "targets"), "esb status"),
    "deploy": "esb apply",
    "diff": "esb plan",
    "undo": "esb rollback",
    "dlq": "esb dead list",
    "version": "esb --version",
    "man": "esb docs",
    "start": "esb run",
    "stop": "SIGTERM stops the bus: systemctl stop esb, or kill PID",
    "restart": "SIGTERM stops the bus, esb run starts it: systemctl restart esb",
    "reload": "esb apply",
    "validate": "esb check",
    "lint": "esb check",
    "show": "esb messages show ID",
    "list": "esb messages, esb waiting, esb dead list",
    "errors": "esb dead list, esb quarantine list",
    "queue": "esb waiting",
    "queues": "esb waiting",
    "retry": "esb waiting now TARGET for waiting deliveries, esb dead release ID for dead ones",
    "release": "esb dead release ID, or parked or quarantine instead of dead",
    "replay": "esb dead replay for failed deliveries, esb messages replay for delivered ones",
    "journal": "esb actions",
    "log": "esb run prints the log: journalctl -u esb; esb tail shows new messages",
    "logs": "esb run prints the log: journalctl -u esb; esb tail shows new messages",
}
"""Commands of other tools, and the commands of esb that do the same."""
_OPTIONS_WITH_VALUE: Final = ("-f", "--file", "--env")


def with_command_first(words: Sequence[str], commands: Collection[str]) -> str | None:
    """The words of a command line with its leading options at the end; None when they are no options of a command."""
    for at, word in enumerate(words):
        if at and word in commands and words[at - 1] not in _OPTIONS_WITH_VALUE:
            return shlex.join([*words[at:], *words[:at]])
    return shlex.join(["COMMAND", *words]) if words[0].partition("=")[0] in _OPTIONS_WITH_VALUE else None
