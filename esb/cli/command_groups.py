"""The everyday commands, and hints for habits of other tools."""

import shlex
from collections.abc import Collection, Sequence
from typing import Final

EVERYDAY: Final = (
    "init",
    "check",
    "test",
    "run",
    "page",
    "send",
    "status",
    "messages",
    "trace",
    "held",
    "tables",
    "apply",
)
"""The commands in `esb --help`, in the order in which a new user needs them."""
COMMAND_HINTS: Final = {
    **dict.fromkeys(("ui", "web", "gui", "open", "dashboard", "console", "login"), "esb page"),
    **dict.fromkeys(("search", "find", "grep"), "esb trace KEY for one message, esb messages search for many"),
    **dict.fromkeys(("resend", "reprocess"), "esb messages replay ID for a delivered message, else esb held replay"),
    **dict.fromkeys(("routes", "targets"), "esb status"),
    "deploy": "esb apply",
    "diff": "esb plan",
    "undo": "esb rollback",
    "dlq": "esb held list",
    "version": "esb --version",
    "man": "esb docs",
    "start": "esb run",
    "stop": "systemctl stop esb, or kill PID. SIGTERM stops the bus",
    "restart": "systemctl restart esb. Without systemd, SIGTERM stops the bus and esb run starts it",
    "reload": "esb apply",
    "validate": "esb check",
    "lint": "esb check",
    "show": "esb messages show ID",
    "list": "esb messages, esb waiting, esb held",
    "errors": "esb held",
    "queue": "esb waiting",
    "queues": "esb waiting",
    "retry": "esb waiting now TARGET for waiting deliveries, esb held release ID for held ones",
    "release": "esb held release ID",
    "replay": "esb held replay for held deliveries, esb messages replay for delivered ones",
    "journal": "esb actions",
    "log": "esb run prints the log: journalctl -u esb. To see new messages, type: esb tail",
    "logs": "esb run prints the log: journalctl -u esb. To see new messages, type: esb tail",
}
"""Commands of other tools, and the commands of esb that do the same."""
_OPTIONS_WITH_VALUE: Final = ("-f", "--file", "--env")


def with_command_first(words: Sequence[str], commands: Collection[str]) -> str | None:
    """Corrects a command line whose options come before the command, by moving them to the end.

    Returns None if the words do not look like the options of a command.
    """
    for at, word in enumerate(words):
        if at and word in commands and words[at - 1] not in _OPTIONS_WITH_VALUE:
            return shlex.join([*words[at:], *words[:at]])
    return shlex.join(["COMMAND", *words]) if words[0].partition("=")[0] in _OPTIONS_WITH_VALUE else None
