"""A week with what happens to nightly lists: late rows, late files, returned files of bad rows, and the export.

Beside the usual route, the bus replaces the days of a table of sales and exports that table."""

import sqlite3
from contextlib import closing
from pathlib import Path

from esb_plugins.file_kit.rejected_files import rejected_files
from support.waiting import until
from support.week.actions import discard_item, mend, mend_row, new_rows
from support.week.judge import find_ids
from support.week.kinds import JOB_PAIRS, PAIRS, Source, Target
from support.week.world import World

LIST_PAIRS = [(source, target) for source, target in (*JOB_PAIRS, *PAIRS) if source.split and target.overwrites]
SALES_A_DAY = 12
LATE_S = 30 * 86400


class ListWorld(World):
    more_config = """
[retry.again]
[target.sales]
retry = "again"
sql = "sqlite:///sales.db"
table = "sales"
replace = ["day"]
[route.sales]
from = { memory = "sales" }
do = [{ read = "csv" }, { split = "rows" }, { write = "json" }]
to = ["sales"]
[target.partner]
retry = "again"
file = "exports"
name = "{message.id}.csv"
[route.export]
to = ["partner"]
[route.export.from]
sql = "sqlite:///sales.db"
query = "SELECT day, note FROM sales ORDER BY day, note"
page = 5
export = { cron = "0 2 * * *", formula = "quote" }
"""
    more_targets = ("sales", "partner")

    def __init__(self, folder: Path, source: Source, target: Target, seed: int) -> None:
        super().__init__(folder, source, target, seed)
        self.sales: list[tuple[str, str]] = []
        """The rows that the table must have."""
        self.exports = [self.export_text()]
        """The export of each state that the table has had."""
        self.late_files: list[str] = []
        (folder / "in").mkdir()
        self._query("CREATE TABLE sales (day TEXT, note TEXT)")

    def _query(self, statement: str) -> list[tuple[str, str]]:
        with closing(sqlite3.connect(self.folder / "sales.db")) as db:
            return db.execute(statement).fetchall()

    def export_text(self) -> str:
        return "day,note\n" + "".join(f"{day},'{note}\n" for day, note in sorted(self.sales))

    def list_exports(self) -> set[Path]:
        return set(self.folder.glob("exports/[!.]*.csv"))

    async def check(self) -> None:
        await super().check()
        assert sorted(self._query("SELECT * FROM sales")) == sorted(self.sales)
        assert {file.read_text() for file in self.list_exports()} <= set(self.exports), "an export is not whole"


async def _send_sales(world: ListWorld, rows: list[tuple[str, str]]) -> None:
    body, name = "day,note\n" + "".join(f"{day},{note}\n" for day, note in rows), f"sales-{len(world.log)}"
    if world.random.random() < 0.2:
        async with world.killed(world.random.randint(0, 3)):
            await world.harness.send("sales", body, source_id=name)
    await world.harness.send("sales", body, source_id=name)
    await world.wait(600)


def _next_day(world: ListWorld) -> list[tuple[str, str]]:
    return [(f"day{len(world.exports):02}", f"=sale{number}") for number in range(SALES_A_DAY)]


async def send_day(world: ListWorld) -> None:
    await _send_sales(world, rows := _next_day(world))
    world.sales += rows
    world.exports.append(world.export_text())


async def send_late_row(world: ListWorld) -> None:
    """One sale of an earlier day would replace that whole day. That day waits, and the operator discards it."""
    if world.sales:
        rows = _next_day(world)
        await _send_sales(world, [*rows, (world.random.choice(world.sales)[0], "=late")])
        world.sales += rows
        world.exports.append(world.export_text())
        await world.check()
        (parked,) = (await world.get("/held/{kind}/show", kind="parked", route="sales"))["letters"]
        await world.post("/held/{kind}/discard", kind="parked", ids=[parked["id"]])


async def export(world: ListWorld) -> None:
    before = world.list_exports()
    await world.wait(1)
    await world.post("/sources/run", name="export")
    await until(lambda: world.exports[-1] in {file.read_text() for file in world.list_exports() - before})


async def send_late_file(world: ListWorld) -> None:
    """It is older than all other files, so a delivery that would overwrite one of them is parked."""
    world.late_files.append(f"{len(world.sent)}.txt")
    await world.send(new_rows(world, 0), age_s=LATE_S * len(world.late_files))
    await world.harness.settled()


async def return_bad_rows(world: ListWorld) -> None:
    """A colleague corrects a file of bad rows and puts it back, however many newer values have come since."""
    held = await world.held()
    staged, mendable = world.harness.bus.store.staged, {it.row for it in held if mend(it.body) != it.body}
    files = {name: rejected for name, uid in world.accepted.items() if (rejected := await staged.rejected_parts(uid))}
    if not files:
        return
    name = world.random.choice(sorted(files))
    (content,) = rejected_files(name, files[name], "csv").values()
    ids = {find_ids(raw.decode())[0] for _, raw, _ in files[name]}
    rows = [world.judge.rows[id] for id in ids]
    if not ids <= mendable or any(mend_row(row) == row for row in rows):  # the manual: never correct a row twice
        return
    world.log.append(f"  returns {content!r}")
    world.returned |= ids
    world.judge.rows |= {row.id: mend_row(row) for row in rows}
    await world.put_file(f"{name}.csv", mend(content.decode()).encode())
    await world.harness.settled()
    needless = {item.id for item in held if item.row in ids}
    # The search and replace has changed a reason too. After writes, esb then advises to correct the originals instead.
    if any(mend(reason) != reason for _, _, reason in files[name]):
        needless = {item.id for item in await world.held() if item.reason.startswith("bad rows of")} or needless
    for item in await world.held():
        if item.id in needless:
            await discard_item(world, item)


LIST_ACTIONS = {send_day: 2, send_late_row: 2, export: 2, send_late_file: 3, return_bad_rows: 8}
