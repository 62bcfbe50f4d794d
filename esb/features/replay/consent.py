"""Asks at a terminal before a replay gives a target something a second time."""

import os
from collections.abc import Sequence

import click

from esb.admin.repair.effect_words import EffectJson, describe_effects
from esb.cli.output import CommandError
from esb.cli.terminal import print_lines


def confirm_doubles(effects: Sequence[EffectJson]) -> None:
    """Asks at a terminal whether deliveries may be added a second time. Ends with 1 after a no."""
    doubling = [item for item in effects if item["needs_consent"]]
    if doubling and os.isatty(0):
        print_lines(describe_effects(doubling), err=True)
        if not click.confirm("Add them, although what was sent before may stay?", err=True):
            raise CommandError("nothing was sent", 1)
