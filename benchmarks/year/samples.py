"""Measures the processes of the bus from outside, and its store in the newest backup."""

import json
import os
import signal
import sqlite3
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from msgspec import Struct

from benchmarks.peers.process_usage import family
from benchmarks.year.site import Site, wait_until
from benchmarks.year.traffic import Traffic
from esb.engine.store.config_changes import LOOKUP_CHANGE, MAX_CHANGES, TABLE_CHANGE, read_history

MEASURED_ORDERS = 140
MB = 1e6
JOURNAL = "audit journal"
JOURNAL_CONFIGS = "configurations of the audit journal"
LONG_RECORDS = ("account", "ledger", "recent_uid", "hashed_uid", "table_change")
"""The tables whose fixed limits lie behind the first tenth: the accounting by day, the IDs by which repeats are
recognised, with their index, and the history of table edits."""

_TABLE_BYTES = "SELECT tbl_name, sum(pgsize) FROM dbstat JOIN sqlite_schema USING (name) GROUP BY 1"
_TRIED = "SELECT object FROM action WHERE what = 'canary undo'"


class Sample(Struct, frozen=True):
    """One evening. `figures` are plotted and judged. The other fields give a name to what grows."""

    day: int
    figures: dict[str, float]
    rows: dict[str, int]
    table_bytes: dict[str, int]
    tasks: dict[str, int]


async def measure_cost(site: Site, traffic: Traffic) -> dict[str, float]:
    """The processor time for an order while nothing else happens. The machine's speed varies, so it is also given as
    a ratio to the time of the sender and the partner, whose work never changes."""
    pids = _list_buses(site)
    bus_before_s = _processor_time(pids)
    own_before_s = time.process_time()
    await traffic.send_orders(MEASURED_ORDERS)
    await traffic.wait_for_arrivals()
    own_s = time.process_time() - own_before_s
    bus_s = _processor_time(pids) - bus_before_s
    return {"message_us": bus_s / MEASURED_ORDERS * 1e6, "message_ratio": bus_s / own_s}


def _processor_time(pids: Iterable[int]) -> float:
    """Reads the clocks that clock_getcpuclockid(3) names. The ticks in /proc are too coarse."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


async def take_sample(site: Site, day: int, backups: Sequence[Path], cost: dict[str, float]) -> Sample:
    reports = [await _ask_process(site, pid) for pid in _list_buses(site)]
    tasks = sum((Counter(report["tasks"]) for report in reports), Counter())
    rows: Counter[str] = Counter()
    table_bytes: Counter[str] = Counter()
    for backup in backups:
        for file in backup.rglob("esb.db"):
            _add_store(file, rows, table_bytes)
    journal_bytes = table_bytes[JOURNAL] + table_bytes[JOURNAL_CONFIGS]
    records_bytes = sum(table_bytes[table] for table in LONG_RECORDS)
    figures = {
        **_measure_processes(site),
        **_measure_files(site),
        **cost,
        "tasks": tasks.total(),
        "blocks": sum(report["blocks"] for report in reports),
        "store_mb": (table_bytes.total() - journal_bytes - records_bytes) / MB,
        "records_mb": records_bytes / MB,
        "journal_mb": journal_bytes / MB,
    }
    return Sample(day, figures, dict(rows), dict(table_bytes), dict(tasks))


def _list_processes(site: Site) -> list[int]:
    return [process.pid for node in site.nodes for process in family(node.pid)]


def _list_buses(site: Site) -> list[int]:
    """The processes of `esb run`: nodes, supervisors and workers."""
    found = []
    for pid in _list_processes(site):
        with suppress(OSError):  # it has ended
            if b"esb.cli\0run\0" in Path(f"/proc/{pid}/cmdline").read_bytes():
                found.append(pid)
    return found


async def _ask_process(site: Site, pid: int) -> Any:
    report = site.folder / f"{pid}.json"
    report.unlink(missing_ok=True)
    os.kill(pid, signal.SIGRTMIN)

    async def has_reported() -> bool:
        return report.exists()

    await wait_until(has_reported, f"the report of process {pid}")
    return json.loads(report.read_bytes())


def _measure_processes(site: Site) -> dict[str, float]:
    pids = _list_processes(site)
    figures = {"memory_mb": 0.0, "descriptors": 0, "threads": 0, "children": len(pids) - len(site.nodes)}
    for pid in pids:
        folder = Path(f"/proc/{pid}")
        with suppress(OSError):  # it has ended
            figures["memory_mb"] += _anonymous_bytes(folder) / MB
            figures["descriptors"] += len(list((folder / "fd").iterdir()))
            figures["threads"] += len(list((folder / "task").iterdir()))
    return figures


def _anonymous_bytes(process: Path) -> int:
    """The resident memory without the pages of files, which the system takes back when other work needs them."""
    _, resident_pages, file_pages, *_ = map(int, (process / "statm").read_text().split())
    return (resident_pages - file_pages) * os.sysconf("SC_PAGESIZE")


def _measure_files(site: Site) -> dict[str, float]:
    """Temporary files may be anywhere, so this counts all in the folder of the bus, which has its TMPDIR."""
    paths = [path for node in site.nodes for path in node.project.folder.rglob("*")]
    return {
        "files": len(paths),
        "store_file_mb": sum(path.stat().st_size for path in paths if path.name == "esb.db") / MB,
    }


def _add_store(file: Path, rows: Counter[str], table_bytes: Counter[str]) -> None:
    """Adds the rows and bytes of each table. A configuration that a person has applied or tried counts as a part of the
    audit journal, which names it."""
    with closing(sqlite3.connect(f"{file.as_uri()}?immutable=1", uri=True)) as db:
        sizes = dict(db.execute(_TABLE_BYTES))
        rows.update({table: db.execute(f'SELECT count(*) FROM "{table}"').fetchone()[0] for table in sizes})
        changes = read_history(db, MAX_CHANGES)
        definitions = dict(db.execute("SELECT hash, length(body) FROM definition"))
        tried = {name.removeprefix("canary ") for (name,) in db.execute(_TRIED)}
    applied = {change.plan.after for change in changes if change.what not in (LOOKUP_CHANGE, TABLE_CHANGE)}
    plans = {change.plan.hash for change in changes}
    sizes[JOURNAL] = sizes.pop("action")
    named = applied | tried | plans
    sizes[JOURNAL_CONFIGS] = sum(size for name, size in definitions.items() if name in named)
    sizes["definition"] = sum(definitions.values()) - sizes[JOURNAL_CONFIGS]
    table_bytes.update(sizes)
