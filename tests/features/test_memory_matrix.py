"""After each change, each kind of memory gives the result of a plain restart, or the plan has named the loss."""

import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from support.memory import days, project
from support.memory.changes import Action, apply, move_folder, roll_back, start, start_nodes
from support.memory.days import AFTER_A_RESTART, send_first_news
from support.memory.project import MOVES, add_tap, add_was, rename_routes, rename_targets
from support.memory.site import open_site
from support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

IN_CI = {"was-for-routes-and-rollback"}
RELEASE_0_7 = "643adb00"
ONE_PROCESS = start()
TWO_WORKERS = start(workers=2)
THREE_WORKERS = start(workers=3)
WITHOUT_WAS = apply(rename_routes, project.accept_lost_keys)
WAS_FOR_ALL = (rename_routes, rename_targets, add_was)

STEPS_LEFT = {
    "once keys": "route payments leaves behind: 12 once keys",
    "groups": "route lines leaves behind: 1 open group",
}
SOURCES_LEFT = dict.fromkeys(["positions", "source IDs"], "route invoices leaves behind: 1 position, 4 source IDs")
ROUTES_LEFT = {
    **STEPS_LEFT,
    **SOURCES_LEFT,
    "held": "route returns leaves behind: 1 held item",
    "pauses": "route imports leaves behind: 1 pause",
}
INTERIM_LEFT = {
    **STEPS_LEFT,
    **SOURCES_LEFT,
    "positions": "route invoices_de leaves behind: 1 position",
    "once keys": "route payments_de leaves behind: 1 once key",
}
TARGETS_LEFT = {
    "order": "target wms leaves behind: 1 order key",
    "waiting": "target wms leaves behind: .*1 waiting delivery",
    "groups": "route events leaves behind: 1 open group. Hint: .* can be held",
    "pauses": "target mailer leaves behind: 1 pause",
}
NOT_MOVED = {
    "groups": "route events leaves behind: 1 open group. Hint: .* can overtake",
    "pauses": "its backlog of 1 delivery will now be sent to mailer_de",
}
NEWEST_AGAIN = {"source IDs": r"route clients leaves behind: \d source IDs"}
HOME_ELSEWHERE = {
    kind: f"start this node before the others.* {kind}"
    for kind in ("positions", "source IDs", "once keys", "groups", "order")
}


def row(name: str, first_start: Action, *change: Action, named: Mapping[str, str] = {}, may_warn: bool = False) -> Any:
    """`named` has the cells that differ from a restart, each with a pattern for the warning.

    With `may_warn` nothing is lost, but the plan cannot know that, because it does not run the queries of sources.
    """
    marks = [] if name in IN_CI else [pytest.mark.soak]
    if name.startswith("nodes"):
        marks.append(pytest.mark.rabbitmq)
    return pytest.param(first_start, change, named, may_warn, id=name, marks=marks)


ROWS = [
    row("restart", ONE_PROCESS, ONE_PROCESS),
    row("restart-of-workers", TWO_WORKERS, TWO_WORKERS),
    # Declared renames
    row("was-for-routes", ONE_PROCESS, apply(rename_routes, add_was)),
    row("was-for-targets", ONE_PROCESS, apply(rename_targets, add_was)),
    row("was-for-routes-and-rollback", ONE_PROCESS, apply(rename_routes, add_was), send_first_news, roll_back),
    row("was-for-targets-and-rollback", ONE_PROCESS, apply(rename_targets, add_was), send_first_news, roll_back),
    row("was-for-all-at-a-start-with-workers", ONE_PROCESS, start(*WAS_FOR_ALL, workers=2)),
    row("was-on-workers-and-removed", TWO_WORKERS, apply(*WAS_FOR_ALL), start(project.remove_was, workers=2)),
    # Workers
    row("workers-1-2", ONE_PROCESS, TWO_WORKERS),
    row("workers-2-3", TWO_WORKERS, THREE_WORKERS),
    row("workers-3-1", THREE_WORKERS, ONE_PROCESS),
    row("workers-1-2-1", ONE_PROCESS, TWO_WORKERS, send_first_news, ONE_PROCESS),
    row("workers-tap", TWO_WORKERS, apply(add_tap)),
    row("workers-second-route", TWO_WORKERS, apply(project.add_route)),
    row("workers-second-target", TWO_WORKERS, apply(project.add_target)),
    row("workers-of-0.7", start(add_tap, workers=2, release=RELEASE_0_7), TWO_WORKERS),
    # Edits that keep all names
    row("host-of-sources", ONE_PROCESS, apply(project.redirect_sources)),
    row("host-of-targets", ONE_PROCESS, apply(project.redirect_targets)),
    row("connections", ONE_PROCESS, apply(project.use_connections)),
    row("tap-and-second-route", ONE_PROCESS, apply(add_tap, project.add_route)),
    row("moved-folder", ONE_PROCESS, move_folder),
    row("steps-and-rollback", ONE_PROCESS, apply(project.add_steps), send_first_news, roll_back),
    row("longer-queries", ONE_PROCESS, days.let_overlap_pass, apply(project.extend_queries), may_warn=True),
    row(
        "other-content-of-queries",
        start(project.extend_queries),
        days.let_overlap_pass,
        apply(project.convert_notes),
        named=NEWEST_AGAIN,
    ),
    # New names without `was`
    row("rename-routes", ONE_PROCESS, WITHOUT_WAS, named=ROUTES_LEFT),
    row("rename-and-rollback", ONE_PROCESS, WITHOUT_WAS, send_first_news, roll_back, named=INTERIM_LEFT),
    row("split-routes", ONE_PROCESS, apply(project.split_routes, project.accept_lost_keys), named=STEPS_LEFT),
    row("rename-targets", ONE_PROCESS, apply(rename_targets), named=TARGETS_LEFT),
    row("rename-with-move", ONE_PROCESS, apply(rename_targets, options=MOVES), named=NOT_MOVED),
    row(
        "redirect-with-move",
        ONE_PROCESS,
        apply(rename_targets, project.redirect_targets, options=MOVES),
        named=NOT_MOVED,
    ),
    # A second node
    row("nodes-old-box-first", ONE_PROCESS, start_nodes("one", "two")),
    row("nodes-with-was", ONE_PROCESS, start_nodes("one", "two", edits=WAS_FOR_ALL)),
    row("nodes-new-box-first", ONE_PROCESS, start_nodes("two", "one"), named=HOME_ELSEWHERE),
]


@pytest.mark.parametrize(("first_start", "change", "named", "may_warn"), ROWS)
async def test_a_change_keeps_each_memory_or_names_it(
    first_start: Action,
    change: list[Action],
    named: Mapping[str, str],
    may_warn: bool,
    tmp_path: Path,
    request: pytest.FixtureRequest,
) -> None:
    def find_differences() -> dict[str, Any]:
        cells = days.read_cells(site.partners)
        return {kind: result for kind, result in cells.items() if result != AFTER_A_RESTART[kind]}

    async with open_site(tmp_path, request) as site:
        for action in [first_start, days.fill_memory, *change, days.repeat_and_continue, days.repair_and_release]:
            await action(site)
        with suppress(AssertionError):  # the comparison below says more than a timeout
            await until(lambda: find_differences().keys() <= named.keys())
        await days.wait_for_deliveries(site)
        assert (await site.read("/account"))["balanced"]
        await site.stop()

        assert find_differences().keys() == named.keys(), str(find_differences())
        for kind, pattern in named.items():
            assert re.search(pattern, "\n".join(site.plans)), f"no plan names the loss of {kind}"
        if not named and not may_warn:
            assert "leaves behind" not in "\n".join([*site.plans, site.read_logs()])
