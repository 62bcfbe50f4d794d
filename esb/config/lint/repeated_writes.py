"""Finds the targets that may get a write twice after a lost response, and offers the lines that decide."""

from collections.abc import Sequence
from typing import Final

from esb.config.lost_responses import find_unanswered, takes_id_header
from esb.config.model import Config
from esb.config.specs.targets import TargetSpec
from esb.config.toml.answers import Answer, offer_answers
from esb.config.toml.diagnostics import Diagnostics
from esb.config.toml.keys import struct_keys

_PARK: Final = ("safe_to_repeat = false", "if a duplicate does harm: esb parks the delivery, and you decide")
_REPEAT: Final = ("safe_to_repeat = true", "if a duplicate does no harm")
_ID_HEADER: Final = ('id_header = "Idempotency-Key"', "if the receiver ignores a repeat with this header")
_ID_COLUMN: Final = ('id_column = "delivery_id"', "if you can add this unique column; a statement also needs id_table")
_RECEIPTS: Final = ('receipts = "~/esb-receipts"', "if esb may keep a folder of its own on the server")


def check_repeated_writes(config: Config, diagnostics: Diagnostics) -> None:
    """Reports W302 for a target that cannot recognise a repeat, and W850 for an upload without receipts."""
    if config.defaults.safe_to_repeat:
        return
    for target in find_unanswered(config):
        if "receipts" in struct_keys(target.component.options):
            message = f'after a crash, target "{target.name}" may upload a file again that the receiver has taken away'
            hint = offer_answers([_RECEIPTS, _PARK, _REPEAT], "the target")
            diagnostics.block(target.place, "W850", message, hint, key=True)
        else:
            message = f'if a response gets lost, target "{target.name}" may receive a message twice'
            hint = offer_answers(_list_answers(target), "the target")
            diagnostics.block(target.place, "W302", message, hint, key=True)


def _list_answers(target: TargetSpec) -> Sequence[Answer]:
    """Returns the answers to W302 that the target's adapter allows, the usual one first."""
    if takes_id_header(target.component):
        return [_PARK, _ID_HEADER, _REPEAT]
    if "id_column" in struct_keys(target.component.options):
        return [_ID_COLUMN, _PARK, _REPEAT]
    return [_PARK, _REPEAT]
