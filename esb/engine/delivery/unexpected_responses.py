"""The outcome of a delivery whose target has reported a success with an unexpected document."""

from typing import Protocol, runtime_checkable

from esb.engine.store.outbox.parked_responses import UNEXPECTED_RESPONSE, read_parked_response
from esb.engine.store.records import StoredDelivery
from esb.errors import DeliveryError, MaybeSent, Rejected
from esb.message.exchange import Exchange
from esb.plugin.targets import Receipt

_IF_RIGHT = "If such a response is right, write an ok that recognises it"


class UnexpectedResponse(MaybeSent):
    """A success with an unexpected document. It parks the delivery, whatever its retry policy is."""

    code = UNEXPECTED_RESPONSE


def to_error(delivery: StoredDelivery, exchange: Exchange) -> DeliveryError:
    """Makes the error for an unexpected response.

    The request of a step fails permanently, so that its message is held.
    """
    reason = f"answered {exchange.status}, but not with the expected document: {exchange.unexpected}. {_IF_RIGHT}"
    evidence = b"" if exchange.batch else (exchange.answer or b"")[:4096]
    if delivery.is_request:
        return Rejected(reason, evidence=evidence, code=UnexpectedResponse.code)
    return UnexpectedResponse(reason, evidence=evidence, is_answered=True)


@runtime_checkable
class JudgingTarget(Protocol):
    """A trusted target that reports unexpected responses, and can judge such a response again."""

    def accept_stored(self, status: int, body: bytes, /) -> Receipt | None:
        """Returns a receipt if the present options recognise the response as a success, else None."""


def accept_parked_response(target: object, delivery: StoredDelivery) -> Receipt | None:
    """Returns a receipt if the target accepts the response for which a released delivery was parked, else None."""
    return target.accept_stored(*read_parked_response(delivery.values)) if isinstance(target, JudgingTarget) else None
