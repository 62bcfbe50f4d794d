"""The interfaces that a plugin implements. A call that returns has done its work; a call that raises has not."""

from esb.plugin.codecs import Codec, Envelope, EnvelopeCodec, HeadedCodec
from esb.plugin.component import RESERVED_KEYS, Component, Kind
from esb.plugin.context import Auth, Context, PostForm, Program, Services, Text
from esb.plugin.sources import (
    Accept,
    Accepted,
    AcceptedFormat,
    Body,
    Events,
    Incoming,
    Outcome,
    PipelinedAccept,
    PlanResult,
    Share,
    Source,
)
from esb.plugin.steps import (
    MISS_ERROR,
    Block,
    Dropped,
    Fate,
    Fold,
    Folded,
    Inner,
    Parked,
    Run,
    Step,
    instead,
    value_for_missing,
)
from esb.plugin.targets import BatchTarget, Receipt, Reply, Target

__all__ = [
    "MISS_ERROR", "RESERVED_KEYS", "Accept", "Accepted", "AcceptedFormat", "Auth", "BatchTarget", "Block", "Body",
    "Codec", "Component", "Context", "Dropped", "Envelope", "EnvelopeCodec", "Events", "Fate", "Fold", "Folded",
    "HeadedCodec", "Incoming", "Inner", "Kind", "Outcome", "Parked", "PipelinedAccept", "PlanResult", "PostForm",
    "Program", "Receipt", "Reply", "Run", "Services", "Share", "Source", "Step", "Target", "Text", "instead",
    "value_for_missing",
]  # fmt: skip
