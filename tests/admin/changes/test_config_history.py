"""A configuration is recorded before it runs, and two concurrent changes get one answer each."""

from pathlib import Path

import pytest

from esb.admin.changes import applying as history
from esb.admin.changes.applying import PlanOutdated
from esb.admin.changes.approvals import ChangeState
from esb.config.loader import load
from esb.engine.store.config_changes import PlannedChange, read_history
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import StoreError
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness

HEAD = 'esb = 2\n[bus]\nname = "b"\n[defaults]\nowner = "t@example.org"\n'
ERP, WMS, CRM = (f'[target.{name}]\nmemory = "{name}"\n' for name in ("erp", "wms", "crm"))
ROUTE = '[route.r]\nfrom = {{ memory = "r" }}\nto = ["{0}"]\n'
APPLY, BACK = OperatorAction(what="apply", actor="ann"), OperatorAction(what="rollback", actor="bob")


def write(bus: Harness, text: str, **moved: str) -> str:
    """This configuration is on disk; gives the plan that leads to it."""
    file = bus.bus.config.file
    file.write_text(text)
    return PlannedChange(bus.bus.config.hash, load(file, bus.bus.registry).hash, moved).hash


async def made(bus: Harness) -> list[tuple[str, str, str]]:
    """The history, the oldest first."""
    found = await bus.bus.store.query(read_history)
    return [(item.what, item.plan.before, item.plan.after) for item in reversed(found)]


@pytest.mark.slow
async def test_a_plan_is_refused_when_another_change_came_between_and_the_history_has_no_gap(monkeypatch) -> None:
    async with open_harness(HEAD + ERP + ROUTE.format("erp")) as bus:
        await history.begin(bus.bus)
        await history.apply(bus.bus, write(bus, HEAD + ERP + ROUTE.format("erp") + "# two\n"), {}, APPLY)
        plan = write(bus, HEAD + ERP + ROUTE.format("erp") + "# three\n")
        check_approved = history.check_approved

        async def roll_back_meanwhile(running, requested, action):
            if action is APPLY:
                await history.roll_back(running, "", BACK)
            await check_approved(running, requested, action)

        monkeypatch.setattr(history, "check_approved", roll_back_meanwhile)
        with pytest.raises(PlanOutdated):
            await history.apply(bus.bus, plan, {}, APPLY)
        steps = await made(bus)
        assert [before for _, before, _ in steps[1:]] == [after for _, _, after in steps[:-1]]
        assert steps[-1][2] == bus.bus.config.hash


async def test_a_configuration_that_cannot_be_recorded_does_not_run(monkeypatch: pytest.MonkeyPatch) -> None:
    async with open_harness(HEAD + ERP + ROUTE.format("erp")) as bus:
        await history.begin(bus.bus)
        before, plan = bus.bus.config, write(bus, HEAD + ERP + ROUTE.format("erp") + "# two\n")

        async def full(call: object) -> None:
            raise StoreError("the disk is full")

        with monkeypatch.context() as patch:
            patch.setattr(bus.bus.store, "write", full)
            with pytest.raises(StoreError):
                await history.apply(bus.bus, plan, {}, APPLY)
        assert bus.bus.config is before
        await history.apply(bus.bus, plan, {}, APPLY)


async def test_a_bus_that_dies_during_a_rollback_starts_with_the_restored_configuration(tmp_path: Path) -> None:
    async with open_harness(HEAD + ERP + ROUTE.format("erp")) as bus:
        await history.begin(bus.bus)
        first = dict(bus.bus.config.file_texts)
        await history.apply(bus.bus, write(bus, HEAD + ERP + ROUTE.format("erp") + "# two\n"), {}, APPLY)
        seen = []

        def dies(*_: object) -> None:
            """Copies the store as the next start would find it at the moment of the swap."""
            data = bus.bus.config.data_folder
            seen.append(((data / "rolled-back").is_file(), (data / "last-good" / "routes.toml").read_text()))

        bus.bus.notices.apply_config, follow = dies, bus.bus.notices.apply_config  # type: ignore[method-assign]
        await history.roll_back(bus.bus, "", BACK)
        bus.bus.notices.apply_config = follow  # type: ignore[method-assign]
        assert seen == [(True, first["routes.toml"])]


@pytest.mark.slow
async def test_a_rollback_to_the_configuration_on_disk_leaves_no_warning() -> None:
    async with open_harness(HEAD + ERP + ROUTE.format("erp")) as bus:
        await history.begin(bus.bus)
        await history.apply(bus.bus, write(bus, HEAD + ERP + ROUTE.format("erp") + "# two\n"), {}, APPLY)
        on_disk = bus.bus.config
        await history.roll_back(bus.bus, "", BACK)
        assert bus.bus.parts[ChangeState].files_notice.text_for(on_disk.file) == history.ROLLED_BACK
        await history.roll_back(bus.bus, on_disk.hash[:12], BACK)
        assert bus.bus.parts[ChangeState].files_notice.text_for(on_disk.file) == ""


@pytest.mark.slow
async def test_where_deliveries_of_removed_targets_go_is_known_after_more_changes_and_a_restart(tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text(HEAD + ERP + WMS + ROUTE.format("erp"))
    registry = load_plugins()
    async with open_config_harness(load(tmp_path / "routes.toml", registry), registry, tmp_path) as bus:
        await history.begin(bus.bus)
        plan = write(bus, HEAD + WMS + ROUTE.format("wms"), erp="wms")
        await history.apply(bus.bus, plan, {"erp": "wms"}, APPLY)
        await history.apply(bus.bus, write(bus, HEAD + WMS + CRM + ROUTE.format("wms")), {}, APPLY)
        assert bus.bus.outbound.moved_targets == {"erp": "wms"}
    async with open_config_harness(load(tmp_path / "routes.toml", registry), registry, tmp_path) as bus:
        assert bus.bus.outbound.moved_targets == {"erp": "wms"}


async def test_rollbacks_keep_only_the_files_of_the_newest_configurations(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.config.locations.MAX_SNAPSHOTS", 1)
    text = HEAD + ERP + ROUTE.format("erp")
    async with open_harness(text) as bus:
        await history.begin(bus.bus)
        for number in range(4):
            await history.apply(bus.bus, write(bus, f"{text}# right {number}\n"), {}, APPLY)
            await history.apply(bus.bus, write(bus, f"{text}# wrong {number}\n"), {}, APPLY)
            await history.roll_back(bus.bus, "", BACK)
        kept = list((bus.bus.config.data_folder / "tables").iterdir())
        assert len(kept) == 2
        assert bus.bus.config.snapshot_folder in kept
