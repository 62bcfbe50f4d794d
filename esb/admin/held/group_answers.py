"""Describes the groups of held items, and counts the answers in a group that may have several causes."""

import sqlite3
from collections import Counter
from typing import Final

from msgspec.structs import replace

from esb.admin.access.redactor import Redactor
from esb.admin.control_bus import ControlBus
from esb.admin.serializers import GroupJson, group_json
from esb.admin.store.dead_letter_queries import DeadLetterGroup, Selection, read_dead_letters
from esb.admin.store.message_queries import QUEUE_OF_STATE
from esb.message.refusal_words import cause_mark, common_words

MAX_COUNTED: Final = 500
MAX_ANSWERS: Final = 10


async def describe_group(
    control: ControlBus, group: DeadLetterGroup, which: Selection, redactor: Redactor
) -> GroupJson:
    """Describes a group. If the target has given its items different answers, it has the most frequent ones."""
    shown = group_json(group, redactor)
    has_one_cause = group.count == 1 or group.fingerprint.endswith(cause_mark(group.reason))
    counts = Counter[str]() if has_one_cause else await control.query(_count_answers, group, which)
    if len(counts) > 1:
        shown["answers"] = [
            {"answer": redactor.redact_text(answer), "count": count}
            for answer, count in counts.most_common(MAX_ANSWERS)
        ]
    return shown


def _count_answers(db: sqlite3.Connection, group: DeadLetterGroup, which: Selection) -> Counter[str]:
    items = read_dead_letters(
        db, QUEUE_OF_STATE[group.state], replace(which, fingerprint=group.fingerprint), limit=MAX_COUNTED
    )
    return Counter(common_words(item.reason).replace("#", "…") for item in items)
