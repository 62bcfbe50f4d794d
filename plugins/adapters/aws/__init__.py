"""The sources and targets `sqs`, `eventbridge` and `s3`.

Begin with components.py, which declares them. client.py makes the requests with the library; the other modules call it
through `Service` (service.py). Then read the `*_source.py` and `*_target.py` of one service.
"""

from collections.abc import Iterable
from typing import Any

from esb_plugins.adapters.aws.components import SOURCES, TARGETS

from esb import Component, hook


@hook
def esb_sources() -> Iterable[Component[Any]]:
    return SOURCES


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return TARGETS
