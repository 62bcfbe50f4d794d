"""Finds the sources and targets on whose way a message can vanish unnoticed, because nobody confirms it."""

from typing import Final

from esb.config.model import Config
from esb.config.specs.components import ComponentSpec, SourceSpec
from esb.config.specs.targets import TargetSpec
from esb.config.toml.answers import offer_answers
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.toml.keys import struct_keys
from esb.config.ways import used_targets

_ACK: Final = ('ack = "<ACK>"', "with the bytes that confirm a message, if the protocol has them")
_MAY_LOSE: Final = ("may_lose = true", "if a lost message is acceptable")


def check_unconfirmed_ways(config: Config, diagnostics: Diagnostics) -> None:
    """Reports W855 for each source and target with the trait "unconfirmed" that lacks `may_lose`."""
    sources = (source for route in config.routes.values() for source in route.sources)
    # A response confirms its request.
    unanswered = [source for source in sources if source.reply.kind != "from"]
    only_lending = config.lending_targets - used_targets(config)
    targets = [target for target in config.targets.values() if target.name not in only_lending]
    ways: list[SourceSpec | TargetSpec] = [*unanswered, *targets]
    for spec in ways:
        if "unconfirmed" in spec.traits and not spec.may_lose:
            _report(spec, diagnostics)


def _report(spec: ComponentSpec, diagnostics: Diagnostics) -> None:
    component = spec.component
    is_source = component.kind == "source"
    fault = "the sender gets no confirmation" if is_source else "the receiver confirms nothing"
    message = f"{message_prefix(spec.place)}{fault}, so a message can be lost unnoticed"
    answers = [_ACK, _MAY_LOSE] if "ack" in struct_keys(component.options) else [_MAY_LOSE]
    hint = offer_answers(answers, "from" if is_source else "the target")
    diagnostics.block((*spec.place, component.name), "W855", message, hint)
