"""Every everyday command answers for `examples/company` as it does for the same configuration in one file."""

import asyncio
import json
import re
import shlex
import shutil
from contextlib import chdir
from pathlib import Path

import pytest
from support.bus_process import ESB, BusProcess
from support.dry_runs import run_command
from support.paths import ROOT
from support.waiting import block_until

from esb.cli.command_groups import EVERYDAY

pytestmark = pytest.mark.slow

INPUTS = ("share/prices", "share/bank", "carrier/tracking", "carrier/bills")
VARYING = {
    r"routes\.d/\w+\.toml": "routes.toml",
    r"(?<!/)\.\./": "",  # options are shown as the included file writes them
    r"(?<=\.toml)(:\d+)+": "",
    r"http://127\.0\.0\.1\S+": "LINK",
    r"\b[0-9A-Z]{26}\b|\b[0-9a-f]{6,}(-[0-9a-f]+)*\b": "ID",
    r"\d{4}-\d\d-\d\d|\d\d:\d\d[\d:.+]*|\b[\d.]+ ?(ms|s)\b": "TIME",
    r"[ \t]+": " ",
}
"""The places in files, and the values that differ between two runs."""


class Project:
    """A copy of the example, and the answers of the commands that were typed for it."""

    def __init__(self, folder: Path) -> None:
        self.folder = shutil.copytree(ROOT / "examples/company", folder)
        self.answers: list[tuple[str, list[str]]] = []
        self.edit(":8080", ":0")
        self.edit("/var/lib/esb", "var-prod")
        for name in INPUTS:
            (folder / "dev" / name).mkdir(parents=True)

    def join_files(self) -> None:
        self.edit('include = ["routes.d/*.toml"]', "")
        files = [self.folder / "routes.toml", *sorted(self.folder.glob("routes.d/*"))]
        files[0].write_text("\n".join(file.read_text().replace("../", "") for file in files))
        shutil.rmtree(self.folder / "routes.d")

    def edit(self, old: str, new: str) -> None:
        files = (*self.folder.glob("*.toml"), *self.folder.glob("routes.d/*"))
        (file,) = (file for file in files if old in file.read_text())
        file.write_text(file.read_text().replace(old, new))

    def note(self, line: str, text: str) -> None:
        text = text.replace(str(self.folder), "FOLDER")
        for pattern, word in VARYING.items():
            text = re.sub(pattern, word, text)
        self.answers.append((line, sorted(text.splitlines())))  # deliveries end in any order

    def type(self, line: str, exit_code: int = 0, start: str = ".") -> str:
        with chdir(self.folder / start):
            code, text = run_command(*shlex.split(line))
        assert code == exit_code, f"esb {line}\n{text}"
        self.note(line, text)
        return text

    def wait_for(self, name: str) -> None:
        """Waits for a file of a target, and until all deliveries are recorded."""

        def is_idle() -> bool:
            status = json.loads(run_command("status", "--json", "-f", str(self.folder / "routes.toml"))[1])
            return not any(target["waiting"] for target in status["targets"])

        block_until(lambda: (self.folder / name).exists() and is_idle())
        self.note(name, (self.folder / name).read_text())


def develop(project: Project) -> None:
    for environment in ("", "--env prod"):
        assert project.type(f"check {environment}").count("\n") == 1
        project.type(f"test {environment}")
    project.type("explain orders messages/order.json")
    project.type("graph")
    project.type("init .", 2)


def operate(project: Project) -> None:
    project.type("page")
    project.type("send orders messages/order.json")
    project.wait_for("dev/share/picking/4711.csv")
    project.type("status")
    project.type("send orders messages/order-abroad.json")
    for line in ("messages", "trace 4711", "held", "tables"):
        project.type(line)


def change(project: Project) -> None:
    project.type("plan")
    project.edit("{body.order}.csv", "pick-{body.order}.csv")
    for start, file in ((".", "routes.toml"), ("..", "company/routes.toml"), ("maps", "../routes.toml")):
        plan = project.type(f"plan -f {file}", start=start)
        assert "pick-lists" in plan and "carrier" not in plan
    project.type("apply --yes")
    project.type("send orders messages/order.json")
    project.wait_for("dev/share/picking/pick-4711.csv")
    project.type("rollback")
    project.type("history")


@pytest.mark.parametrize("workers", [1, pytest.param(2, marks=pytest.mark.soak)])
def test_many_files_answer_like_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, workers: int) -> None:
    for name in ("ERP_TOKEN", "CARRIER_PASSWORD"):
        monkeypatch.setenv(name, "not-used")
    many, one = (Project(tmp_path / name / "company") for name in ("all", "one"))
    one.join_files()
    for project in (many, one):
        monkeypatch.setenv("ESB_ENV", "")
        develop(project)
        monkeypatch.setenv("ESB_ENV", "")
        bus = BusProcess(project.folder, [*ESB, "run", "--workers", str(workers)])
        bus.start()
        try:
            asyncio.run(bus.ready())
            operate(project)
            change(project)
        finally:
            project.note("run", f"ends with {bus.stop()}")
        project.type("plan")
    assert set(EVERYDAY) <= {line.split()[0] for line, _ in many.answers}
    for of_many, of_one in zip(many.answers, one.answers, strict=True):
        assert of_many == of_one
