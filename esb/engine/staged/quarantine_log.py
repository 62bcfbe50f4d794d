"""The log lines about messages that are quarantined after their acceptance, such as the rows of a file."""

from __future__ import annotations

import logging
from typing import Final

from esb.engine.routing.log_extras import about_message
from esb.engine.store.records import Progress

log = logging.getLogger("esb.routing")

MAX_NAMED_PARTS: Final = 10
"""Parts of one chunk that get a line of their own: a wrong file has no good row."""
_EVENT: Final = "message.quarantined"


def log_quarantined(progress: Progress) -> None:
    """Logs the quarantined messages of a committed chunk. The lines have no reasons, which may quote hidden values."""
    whole, parts = progress.message, [item for item in progress.made if item.state == "quarantined"]
    for part in parts[:MAX_NAMED_PARTS]:
        text = "a part of %s is quarantined: esb quarantine show %s"
        log.warning(text, whole.uid, part.uid, extra=about_message(part, _EVENT))
    if more := len(parts[MAX_NAMED_PARTS:]):
        text = "%d more parts of %s are quarantined: esb quarantine list --route %s"
        log.warning(text, more, whole.uid, whole.route, extra=about_message(whole, _EVENT))
    if progress.state == "quarantined":
        log.warning("a message is quarantined: esb quarantine show %s", whole.uid, extra=about_message(whole, _EVENT))
