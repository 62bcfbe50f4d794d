"""The spellings that esb has removed, each with what replaces it. They are refused, so that none is ignored in silence.

The old keys of `routes.toml` are in `sections/files/former_keys.py`, because stored configurations still have them.
"""

from typing import Final

OLD_COMMANDS: Final = ("dead", "parked", "quarantine")
"""The commands for one kind of held items."""
OLD_OPTIONS: Final = frozendict({("messages", "--table"): "--config-hash"})
"""The new options, by the command and the old option."""
OLD_VARIABLES: Final = frozendict({"ESB_TABLE": "ESB_CONFIG"})
OLD_ADDRESSES: Final = {
    "/replay": "POST /replays",
    "/deliveries": "GET /messages/{id}",
    "/changed": "GET /process-again",
    "/changed/replay": "POST /process-again",
    "/tables/delivered": "GET /tables/process-again",
    "/tables/delivered/replay": "POST /tables/process-again",
    "/style.css": "/static/style.css",
    "/ui/held/*/waive": "/ui/held/{kind}/send-anyway",
    "/ui/targets/*/changed": "/ui/process-again?target={name}",
    "/ui/targets/*/changed/download": "/ui/process-again?target={name}",
}
"""The new addresses of the admin server, by a pattern for the old path."""


def name_held_command(kind: str, verb: str = "list") -> str:
    """The command that replaces one of `OLD_COMMANDS` with this subcommand."""
    option = "" if verb == "waive" else f" --kind {kind}"
    return f"esb held {verb}{option}"
