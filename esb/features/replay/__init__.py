"""Replays: plans stored messages again, and sends the result at a limited rate.

Begin with `job.py`, then `records.py` and `handlers.py`. `send_again.py` repeats one message, `changed.py` finds
deliveries with outdated content, and the package `again` implements `--process-again`.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    import click

    from esb.admin.endpoints import Endpoint
    from esb.admin.monitoring.status_part import StatusPart
    from esb.cli.cli_part import CliPart
    from esb.features.page.page_part import PagePart

NEEDS = ("page",)


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    from esb.features.replay.endpoints import REPLAY_ENDPOINTS

    return REPLAY_ENDPOINTS


@hook
def esb_pages() -> PagePart:
    from esb.features.replay.pages import PAGE_PART

    return PAGE_PART


@hook
def esb_status() -> StatusPart:
    from esb.admin.monitoring.status_part import StatusPart
    from esb.features.replay.unfinished import list_problems

    return StatusPart(problems=list_problems)


@hook
def esb_cli() -> CliPart:
    from esb.cli.cli_part import CliPart

    return CliPart(verbs=_list_verbs)


def _list_verbs(group: str) -> Sequence[click.Command]:
    from esb.features.replay.verb_commands import list_verbs

    return list_verbs(group)
