"""Describes a failed attempt for the log and the status, which have readers without the right to payloads. Pure."""

from esb.config.policies.retry import classify
from esb.errors import DeliveryError, MaybeSent, Rejected
from esb.message.exchange import Exchange
from esb.message.refusal_words import without_words


def summarise(error: BaseException, exchange: Exchange | None) -> str:
    """Returns a text for a failure that has none of the target's words, since they may repeat personal data.

    It is the adapter's own text if that is kept apart, or if the error is not about a response. Otherwise only the
    status of the response is shown.
    """
    if isinstance(error, DeliveryError) and error.summary is not None:
        return error.summary
    if not _may_quote_payload(error):
        return without_words(classify(error).text)  # its text may include that of another error
    if exchange is not None and exchange.status is not None:
        return f"answered {exchange.status}"
    return "the message is refused" if isinstance(error, Rejected) else "the response is not a success"


def _may_quote_payload(error: BaseException) -> bool:
    """Whether an error is about the content of a message or of a response, or says that its text quotes the target."""
    if isinstance(error, MaybeSent) and error.evidence:
        return True
    return isinstance(error, Rejected) or (isinstance(error, DeliveryError) and error.words == "")
