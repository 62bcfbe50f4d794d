"""The source and the target `kafka`.

Begin with source.py and target.py, which declare them and do not import confluent-kafka. member.py reads as a member of
a group, from the offsets that offsets.py chooses; publisher.py writes; cluster.py asks the brokers; records.py
converts; pattern.py reads several topics. key_steps.py has the steps `read_key` and `write_key`.
"""

from __future__ import annotations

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
