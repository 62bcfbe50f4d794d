"""Compares the answers of an old target with the answers of its replacement, which gets a copy of each delivery."""

import asyncio
import hashlib
import re
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Final

import msgspec

from esb.config.model import Config
from esb.engine.bus import Bus
from esb.engine.store.records import DeliveryAnswer, ShadowAnswer, StoredDelivery
from esb.features.shadow import queries
from esb.message.bodies.diff import TreeReader, answer_reader, changed_values, describe_changes
from esb.message.delivery_marks import PAIR_KEY
from esb.message.masking import Mask
from esb.plugin.targets import Receipt

MAX_ANSWER_BYTES: Final = 16_384
"""Bytes of an answer that are stored. Longer answers are compared by their hash only."""
MAX_PAIRS: Final = 200
"""Pairs that are compared in one transaction."""
MAX_PLACES: Final = 6
"""Places that the description of a difference names at most."""


def answer_to_compare(
    delivery: StoredDelivery, state: str, receipt: Receipt | None, reason: str
) -> ShadowAnswer | None:
    """The answer of a delivery to store for comparison; None for a delivery that is not compared."""
    pair_value = delivery.values.get(PAIR_KEY)
    if pair_value is None:
        return None
    pair, _, target = pair_value.partition(" ")
    reply = None if receipt is None else receipt.reply
    body = b"" if reply is None else reply.body
    answer = DeliveryAnswer(
        state=state,
        status=0 if reply is None else reply.status,
        media="" if reply is None else reply.media_type,
        body=body[:MAX_ANSWER_BYTES],
        digest=hashlib.sha256(body).digest() if len(body) > MAX_ANSWER_BYTES else b"",
        reason=reason[:500],
    )
    return ShadowAnswer(pair=pair, target=target, old=delivery.made != "tap", answer=answer)


def compared_targets(config: Config) -> list[str]:
    """The targets whose old and new members are compared."""
    return [name for name, spec in config.targets.items() if spec.option("compare")]


async def compare_stored(bus: Bus) -> None:
    """Compares all pairs that are complete, and removes answers of targets that are no longer compared."""
    while found := await bus.store.query(queries.read_pairs, MAX_PAIRS):
        differences = []
        read = answer_reader(bus.services.codec)
        mask = bus.services.full_mask
        for pair in found:
            old, new = (msgspec.msgpack.decode(side, type=DeliveryAnswer) for side in (pair.old, pair.new))
            differences.append((pair, *compare_answers(old, new, read, mask)))
            await asyncio.sleep(0)
        await bus.store.write(partial(queries.count_differences, found=differences))
    waiting = await bus.store.query(queries.count_waiting)
    if removed := waiting.keys() - compared_targets(bus.config):
        await bus.store.write(partial(queries.delete_waiting, targets=removed))
    if any(number > queries.MAX_WAITING_ANSWERS for number in waiting.values()):
        await bus.store.write(queries.trim_waiting)


def compare_answers(old: DeliveryAnswer, new: DeliveryAnswer, read: TreeReader, mask: Mask) -> tuple[str, str]:
    """The kind of difference between two answers, which contains no value of a message, and an example with masked
    values. The kind is "alike" when there is none."""
    mask = mask.with_values_of(*(side.body.decode("utf-8", "replace") for side in (old, new)))
    if old.state != new.state:
        return f"{new.state}, was {old.state}", mask.text(new.reason or old.reason)
    if old.state != "delivered":
        return queries.EQUAL, ""  # both rejected it
    kinds = [f"status {new.status}, was {old.status}"] if new.status != old.status else []
    if old.digest != new.digest:
        return ", ".join([*kinds, "a long body"]), ""
    places = list(_differing_places(old, new, read))
    if not kinds and not places:
        return queries.EQUAL, ""
    example = describe_changes(old.body, new.body, (old.media, new.media), read, mask) if places else ()
    return ", ".join([*kinds, *_summarise_places(places)]), "; ".join(example)


def _differing_places(old: DeliveryAnswer, new: DeliveryAnswer, read: TreeReader) -> Iterator[str]:
    """Yields the places where the bodies differ. Only their content counts, not how it is written."""
    if old.body == new.body:
        return
    before = read(old.body, old.media)
    after = read(new.body, new.media)
    if before is None or after is None or ("xml" in old.media) != ("xml" in new.media):
        yield "body"
    else:
        yield from (path or "body" for path, _, _ in changed_values(before, after))


def _summarise_places(places: Iterable[str]) -> list[str]:
    """The places without list indexes, so that the number of lines makes no difference."""
    found = list(dict.fromkeys(re.sub(r"\[\d+\]", "[]", place) for place in places))
    return found if len(found) <= MAX_PLACES else [*found[:MAX_PLACES], "and more"]
