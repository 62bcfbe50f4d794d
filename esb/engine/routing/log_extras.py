"""The `extra` of log lines about one message or delivery. The JSON log has it as fields."""

from esb.engine.store.records import NewMessage, StoredDelivery
from esb.engine.store.staged.stages import OpenMessage
from esb.message.message import Message


def about_message(
    message: Message | NewMessage | OpenMessage | StoredDelivery, event: str, code: str = ""
) -> dict[str, str]:
    """The log fields for a message. `event` is the event code of the line, `code` the error code."""
    trace = message.headers.get("traceparent", "")
    return {"route": message.route, "message_id": message.uid, "traceparent": trace, "event": event, "code": code}


def about_delivery(delivery: StoredDelivery, event: str, code: str = "") -> dict[str, str]:
    """The log fields for a delivery."""
    return {**about_message(delivery, event, code), "target": delivery.target, "delivery_id": delivery.id}
