"""The responses of other systems that a held message shows beside its reason."""

import sqlite3
from typing import Final, TypedDict

from msgspec import Struct

from esb.admin.access.redactor import Redactor
from esb.admin.api.name_fields import TargetName
from esb.admin.held.suspected_responses import Answers, Suspects, find_suspects
from esb.admin.serializers import BodyJson
from esb.admin.store.dead_letter_queries import DeadLetterRecord
from esb.admin.store.message_queries import read_sent_records
from esb.config.specs.routes import RouteSpec
from esb.engine.routing.plan_context import decisions_to_show
from esb.engine.store.outbox.facts import step_of_request
from esb.engine.store.records import SentRecord
from esb.engine.store.staged.step_requests import read_answers
from esb.redaction import HIDDEN

MAX_RESPONSES: Final = 5


class ResponseJson(TypedDict):
    """The response of a target to a step. Without `is_read` the failure has only come after it."""

    target: TargetName
    status: int | None
    body: BodyJson | None
    is_read: bool


class _Response(Struct, frozen=True):
    """The response of another system to a request of a held message."""

    target: str
    status: int | None
    body: bytes
    media: str
    size: int


class StoredResponses(Struct, frozen=True):
    """The responses of other systems to a held message: its answers, and the record of its last request by step and
    target. Only a record is free of the logins that a target may repeat.
    """

    suspects: Suspects = Suspects()
    answers: Answers = {}
    records: dict[tuple[int, str], SentRecord] = {}

    @property
    def repeat_login(self) -> bool:
        """Whether a target has echoed credentials in a response, so that a body made of that response would show
        them.
        """
        return any(HIDDEN.encode() in record.answer for record in self.records.values())

    def teach(self, redactor: Redactor) -> Redactor:
        """Gives a redactor that also hides the hidden values of the responses wherever they occur."""
        for step in self.answers.values():
            for answer in step.values():
                redactor = redactor.with_body(answer.body)
        return redactor

    async def describe(self, redactor: Redactor, cut: int | None, *, knows_secrets: bool) -> list[ResponseJson]:
        """Returns the redacted responses that may have caused the failure. A response without a record, as from a
        cache, is shown only if `knows_secrets`.
        """
        found = [item for step in self.suspects.steps for item in self._list_responses(step, knows_secrets)]
        shown: list[ResponseJson] = []
        for item in found[-MAX_RESPONSES:]:
            body = await redactor.redact_output(item.body, item.media, cut)
            if body is not None and item.size > len(item.body):
                body = {**body, "size": item.size, "cut": True}
            shown.append(
                {"target": item.target, "status": item.status, "body": body, "is_read": self.suspects.is_certain}
            )
        return shown

    def _list_responses(self, step: int, knows_secrets: bool) -> list[_Response]:
        found = []
        for name, answer in self.answers[step].items():
            record = self.records.get((step, name))
            is_paged = f"{name} 2" in self.answers[step]  # the record is that of the last page
            if not answer.body or answer.is_absent:
                continue
            if record is not None and record.answer and not is_paged:
                found.append(_Response(name, answer.status, record.answer, answer.media_type, record.answer_size))
            elif knows_secrets and not self.repeat_login:
                found.append(_Response(name, answer.status, answer.body, answer.media_type, len(answer.body)))
        return found


def read_responses(db: sqlite3.Connection, record: DeadLetterRecord, route: RouteSpec | None) -> StoredResponses:
    """Reads the responses to a held message, and finds those that may have caused its failure."""
    row = record.letter.row
    answers = read_answers(db, [row]).get(row) if record.letter.kind == "message" else None
    if not answers:
        return StoredResponses()
    sent = read_sent_records(db, row)
    requests = sorted((item for item in record.journey.deliveries if item.row in sent), key=lambda item: item.row)
    records = {(step_of_request(item.nr), item.target): sent[item.row].record for item in requests}
    planned = record.edited or record.original
    body = planned.data if planned else None
    suspects = find_suspects(route.do if route else (), answers, decisions_to_show(record.journey.trace), body or b"")
    return StoredResponses(suspects, answers, records)
