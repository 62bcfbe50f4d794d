"""The files of `deploy/standby` agree with each other, and with the units that they change."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.paths import ROOT

DEPLOY = ROOT / "deploy"
DROP_INS = {"esb.service": "esb-standby.conf", "esb-nightly.service": "esb-nightly-standby.conf"}


def value(file: str, pattern: str) -> str:
    [found] = set(re.findall(pattern, (DEPLOY / file).read_text()))
    return found


def test_the_files_name_one_device_one_volume_and_one_node() -> None:
    assert value("standby/esb.res", r"device (\S+);") == value("standby/pacemaker.sh", r"device=(\S+)")
    volume = value("standby/pacemaker.sh", r"directory=(\S+)")
    for name in DROP_INS.values():
        assert value(f"standby/{name}", r"PathIsMountPoint=(\S+)") == volume
        assert value(f"standby/{name}", r" -f (\S+)").startswith(f"{volume}/")
    assert len({value(f"standby/{name}", r"ESB_NODE=(\S+)") for name in DROP_INS.values()}) == 1


def test_pacemaker_waits_longer_for_a_stop_than_systemd() -> None:
    allowed = value("standby/pacemaker.sh", r"stop timeout=(\d+)s")
    assert int(allowed) > int(value("esb.service", r"TimeoutStopSec=(\d+)"))


def test_the_manual_names_each_file() -> None:
    page = (ROOT / "docs/tasks/standby.md").read_text()
    assert [path.name for path in (DEPLOY / "standby").iterdir() if f"`{path.name}`" not in page] == []


@pytest.mark.systemd
def test_systemd_sees_no_fault_in_the_drop_ins(tmp_path: Path) -> None:
    program = str(Path(sys.executable).parent / "esb")
    for unit, drop_in in DROP_INS.items():
        shutil.copy(DEPLOY / unit, tmp_path)
        (tmp_path / f"{unit}.d").mkdir()
        text = (DEPLOY / "standby" / drop_in).read_text().replace("/opt/esb/bin/esb", program)
        (tmp_path / f"{unit}.d" / "standby.conf").write_text(text)
    command = ["systemd-analyze", "verify", "--man=no", *(str(tmp_path / unit) for unit in DROP_INS)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, [line for line in done.stderr.splitlines() if "esb" in line]) == (0, [])
