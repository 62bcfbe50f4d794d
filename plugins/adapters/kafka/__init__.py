"""The source and the target `kafka`. Read in this order:

- `source` and `target` declare them, and do not import confluent-kafka. `options` has their settings.
- `member` reads as a member of a consumer group, from the offsets that `offsets` chooses. `partitions` tracks its
  progress, `group` finds the lag and moves the offsets, and `pattern` reads several topics.
- `publisher` writes records.
- `cluster` asks the brokers, and `records` converts between records and messages.
- `key_steps` has the steps `read_key` and `write_key`.
"""

from collections.abc import Iterable
from typing import Any

from esb_plugins.adapters.kafka.key_steps import READ_KEY, WRITE_KEY
from esb_plugins.adapters.kafka.source import SOURCE
from esb_plugins.adapters.kafka.target import TARGET

from esb import Component, hook


@hook
def esb_sources() -> Iterable[Component[Any]]:
    return [SOURCE]


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return [TARGET]


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [READ_KEY, WRITE_KEY]
