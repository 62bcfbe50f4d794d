"""The request that a target would have built of a delivery that its double has received."""

from esb.engine.routing.request_builders import RequestBuilders
from esb.errors import EsbError, describe
from esb.message.built_request import BuiltRequest
from esb.message.message import Delivery
from esb.testing.harness import Received


def request_of(builders: RequestBuilders, target: str, received: Received) -> tuple[BuiltRequest | None, str]:
    """Builds the request that the real target would send for a delivery that its double has received.

    Returns the request, or None if the target builds none. The second value is the reason why the target would refuse
    the delivery, or "".
    """
    builder = builders.find(target)
    if builder is None:
        return None, ""
    try:
        values = builder.fill(received.values) if received.is_stored else received.values
    except KeyError:
        return None, ""
    delivery = Delivery(
        id=received.id,
        message_id=received.id[:36],
        route="",
        target=target,
        headers=received.headers,
        size=len(received.body),
        media_type=received.media,
        values=values,
        content=received.body,
    )
    try:
        return builder.build(delivery), ""
    except EsbError as error:
        return None, f"{target} would refuse its delivery: {describe(error)}"
