"""Makes the record of a request that has ended in memory: the rows that any message has, in their final state."""

from msgspec.structs import replace

from esb.engine.store.records import Acceptance, NewDelivery, NewMessage, PastAnswer, RequestHistory
from esb.engine.store.staged.final_answers import SENDER_STEP
from esb.engine.unstored.delivery import UnstoredDelivery
from esb.engine.unstored.message import UnstoredMessage
from esb.engine.unstored.request import UnstoredRequest


def with_history(acceptance: Acceptance, request: UnstoredRequest) -> Acceptance:
    """Returns the acceptance of a request with all that has happened to it since."""
    answers = [answer for message in request.messages for answer in _list_answers(message)]
    outcomes = [item.outcomes for item in request.deliveries if item.outcomes]
    message = _as_ended(request.messages[0], request)
    if acceptance.message.body.file is not None:
        message = replace(message, body=acceptance.message.body)
    return replace(acceptance, message=message, history=RequestHistory(answers, outcomes))


def _as_ended(message: UnstoredMessage, request: UnstoredRequest) -> NewMessage:
    made = [_as_ended(other, request) for other in request.messages if other.parent is message]
    return replace(
        message.planned,
        state=message.state,
        deliveries=list(map(_ended_delivery, message.deliveries)),
        made_messages=made + message.copies,
        answer=None,
        turn=None,
        free_turn=None,
    )


def _ended_delivery(item: UnstoredDelivery) -> NewDelivery:
    return replace(
        item.planned,
        row=item.row.row,
        state=item.state,
        reason=item.reason,
        maybe_sent=item.row.maybe_sent,
        attempts=item.row.attempts,
        note=item.note,
        cause=item.cause,
        ended_at=item.ended_at,
    )


def _list_answers(message: UnstoredMessage) -> list[PastAnswer]:
    """Lists the requests of a message's steps with their answers, and the answer that its asker has got."""
    uid = message.planned.uid
    decided = dict(message.decided)
    answers = []
    for item in message.deliveries:
        request = item.request
        if request is not None:
            answer = decided.pop((request.step, request.name), item.answer)
            number = item.row.nr if request.is_serial else None
            answers.append(PastAnswer(uid, request.step, request.name, request.about, answer, number, request.label))
    for (step, name), answer in decided.items():
        answers.append(PastAnswer(uid, step, name, answer.about, answer))
    is_first = message.parent is None or message.parent.asker is not message.asker
    if is_first and message.asker.answer is not None:
        answers.append(PastAnswer(uid, SENDER_STEP, "", b"", message.asker.answer))
    return answers
