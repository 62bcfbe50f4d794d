"""Spans for an OpenTelemetry receiver (`[bus.tracing]`). Without the extra `otel` the bus runs untraced.

`spans.py` says which spans a message gets, and `otlp_tracer.py` sends them.
"""

import logging
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial

from esb.hooks import hook
lazy from esb.engine.slots import Setup, Slots
lazy from esb.features.tracing.otlp_tracer import Tracer
lazy from esb.features.tracing.spans import TracedAccept, TracedGrouping, TracingWrapper, trace_stage
lazy from esb.plugin.extras import install_hint


@hook
def esb_slots(setup: Setup) -> AbstractAsyncContextManager[None] | None:
    config = setup.running.config
    if config.bus.tracing is None or setup.is_test:
        return None
    try:
        from esb.features.tracing.otlp_tracer import open_tracer  # noqa: PLC0415
    except ImportError:
        logging.getLogger("esb").error("no spans are sent: tracing needs %s", install_hint("otel"))
        return None
    return _fill_slots(setup.slots, open_tracer(setup.running, config.bus.tracing))


@asynccontextmanager
async def _fill_slots(slots: Slots, opening: AbstractAsyncContextManager[Tracer]) -> AsyncIterator[None]:
    async with opening as tracer:
        slots.wrap_accept.append(partial(TracedAccept, tracer))
        slots.accept_wrapper = partial(TracingWrapper, needs_single_messages=True, tracer=tracer)
        slots.wrap_stage = partial(trace_stage, tracer)
        slots.wrap_grouping.append(partial(TracedGrouping, tracer=tracer))
        yield
