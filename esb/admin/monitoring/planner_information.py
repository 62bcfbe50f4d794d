"""The pool of planners in the status. Its failures cost only speed, so they are no problems."""

from __future__ import annotations

from esb.admin.serializers import InformationJson
from esb.engine.planner_pool.processes import ProcessPool
from esb.errors import counted


def list_planner_information(pool: ProcessPool) -> list[InformationJson]:
    """Returns the status entries about the planner processes. There are none while the bus needs no planners."""
    entries = []
    if pool.pids:
        processes = counted(len(pool.pids), "further process", "further processes")
        entries.append(_to_entry("The bus uses planners", f"costly messages are converted and routed in {processes}"))
    if pool.failure:
        entries.append(_to_entry("The bus works with fewer planners", pool.failure))
    return entries


def _to_entry(title: str, reason: str) -> InformationJson:
    return {"component": "planners", "title": title, "reason": reason, "command": "esb docs deployment"}
