"""Runs a configuration in memory: recorded routes get their messages, and recorded targets give their answers. No
source is opened and nothing is sent, so that this works for every protocol."""

import asyncio
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from esb.config.model import Config
from esb.engine.store.journeys import read_journey
from esb.errors import MessageError, Rejected
from esb.message.message import Delivery
from esb.plugin.registry import Registry
from esb.plugin.targets import Receipt, Reply
from esb.testing.config_tests.crash import MAX_VIRTUAL_S
from esb.testing.harness import RARE_MAINTENANCE_S, Double, Harness, open_config_harness
from esb.testing.recordings.folder import Recorded, Recording, media_type_of

Show = Callable[[str, bytes], None]
"""Shows an event of the playback with its body."""


def answer_from(recording: Recording, body: bytes, path: str, show: Show) -> Recorded:
    """The recorded message whose answer fits a request best."""
    index, is_same = recording.find(body, path)
    item = recording.messages[index]
    verdict = "rejected" if item.rejected else "accepted"
    show(f"-> {recording.name}  {verdict} as {'' if is_same else 'the most similar '}message {index + 1}", body)
    return item


class RecordedTarget(Double):
    """Answers as the recorded target did. Without a recording it accepts everything."""

    def __init__(self, name: str, recording: Recording | None, show: Show) -> None:
        super().__init__(name)
        self._recording = recording
        self._show = show

    async def deliver(self, delivery: Delivery) -> Receipt | None:
        body = await delivery.body()
        if self._recording is None:
            self._show(f"-> {self.name}  accepted; it has no recording", body)
            return None
        if not any(item.body for item in self._recording.messages):  # a GET is known by the values in its URL
            body = " ".join(delivery.values.values()).encode()
        item = answer_from(self._recording, body, "", self._show)
        media_type = media_type_of(item.answer)
        if item.rejected:
            error = Rejected(f"status {item.status}", evidence=item.answer, answer_type=media_type)
            raise error.with_status(item.status)
        return Receipt(reply=Reply(status=item.status, body=item.answer, media_type=media_type))


async def play(config: Config, registry: Registry, recordings: Sequence[Recording], show: Show) -> None:
    """Sends the messages of the recorded routes, one after the other."""
    answers = {item.name: item for item in recordings if item.kind == "target"}
    doubles = {name: RecordedTarget(name, answers.get(name), show) for name in config.targets}
    with tempfile.TemporaryDirectory() as data:
        async with open_config_harness(
            config, registry, Path(data), doubles=doubles, maintenance_s=RARE_MAINTENANCE_S
        ) as harness:
            for recording in (item for item in recordings if item.kind == "route"):
                for number, message in enumerate(recording.messages, 1):
                    show(f"{recording.name}: message {number}", b"")
                    show(f"=> {await _send(harness, recording.name, message)}", b"")


async def _send(harness: Harness, route: str, message: Recorded) -> str:
    """Sends a message, and returns its outcome in words."""
    sender = asyncio.ensure_future(
        harness.send(route, message.body, headers=message.headers, about=message.source, media_type=message.media_type)
    )
    await harness.run_until_done(MAX_VIRTUAL_S, sender)
    try:
        accepted = await sender
    except MessageError as error:
        return f"refused {error.code} {error}"
    journey = await harness.bus.store.query(read_journey, accepted.id)
    assert journey is not None
    parts = [f"{count} {state}" for state, count in journey.parts.items()]
    words = ["duplicate" if accepted.duplicate else journey.message.state, ", ".join(parts), journey.message.reason]
    return " ".join(filter(None, words))
