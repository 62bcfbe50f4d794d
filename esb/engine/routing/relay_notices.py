"""Reports a delivery that ignores a property of its sender: the reply address, the correlation id or the expiration."""

from msgspec.structs import replace

from esb.config.sender_properties import PASS_HINT, SenderProperties
from esb.engine.store.records import NewDelivery, StoredDelivery
from esb.message.delivery_marks import STALE_KEY
from esb.message.guesses import WORK, call_with, note_guess
from esb.message.message import Message
from esb.message.time_limit import suppress_bad_data
from esb.plugin.expiry import expiry_of


def watch_properties(properties: SenderProperties, message: Message, delivery: NewDelivery) -> NewDelivery:
    """Notes each property of the sender that the delivery leaves out. A reply address that no target gets holds the
    message. Returns the delivery, with a mark if it can outlive its sender's expiration.
    """
    source = message.source
    for omission in properties.left_out:
        if source.get(omission.field) and omission.recipient == delivery.target:
            meaning = f"a message is relayed without its {omission.field}"
            place = f"target.{omission.target}"
            note_guess(meaning, PASS_HINT, place, is_notice=omission.ends_replies)
    for field in properties.expirations:
        if source.get(field) not in (None, ""):
            with suppress_bad_data():  # a route that does not use the expiration must not fail by it
                expires_at = expiry_of(source[field], message)
                if expires_at is not None and (delivery.expires is None or expires_at < delivery.expires):
                    return replace(delivery, values={**delivery.values, STALE_KEY: f"{expires_at:.2f} {field}"})
    return delivery


def note_if_stale(delivery: StoredDelivery, sent_at: float) -> None:
    """Notes a doubt if a delivery is sent after the expiration time that the sender had set on its message.

    The delivery must have that time under STALE_KEY. One with its own expiry, and a replay, are late on purpose.
    """
    expires_at, _, field = delivery.values[STALE_KEY].partition(" ")
    is_intended = delivery.expires is not None or delivery.round > 0 or delivery.made == "replay"
    if sent_at > float(expires_at) and not is_intended:
        work = replace(WORK.get(), place=("route", delivery.route), route=delivery.route, uid=delivery.uid)
        call_with(WORK, work, _note_stale, field)


def _note_stale(field: str) -> None:
    remedy = f'add the step {{ expire = "{{source.{field}}}" }}, or set your own limit with `expires`'
    note_guess("a message is delivered after its sender's expiration", remedy, is_notice=True)
