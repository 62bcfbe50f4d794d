"""A folder is private only if the system shows that nobody but the bus can see it."""

from pathlib import Path

import pytest

from esb.engine.mounts import private_mounts
from esb.engine.mounts.private_mounts import read_view

MACHINE = "1 0 8:1 / / rw shared:1 - ext4 /dev/sda rw\n2 1 0:20 / /run rw shared:2 - tmpfs tmpfs rw\n"
SERVICE = """1 0 8:1 / / ro shared:7 master:1 - ext4 /dev/sda rw
2 1 0:20 / /run ro shared:8 master:2 - tmpfs tmpfs rw
3 1 0:30 / /dev ro shared:9 - tmpfs tmpfs rw
4 1 8:1 /var/tmp/systemd-private-0a1b-esb.service-x1Y2z3/tmp /var/tmp rw shared:10 master:1 - ext4 /dev/sda rw
5 4 8:1 /var/tmp/shared /var/tmp/shared rw shared:11 master:1 - ext4 /dev/sda rw
6 2 0:31 / /run/esb-tmp rw shared:12 - tmpfs tmpfs rw
7 1 0:32 / /mnt/share rw shared:13 master:3 - nfs4 files:/share rw
"""
CONTAINER = """1 0 0:50 / / ro master:90 - overlay overlay rw
2 1 0:51 / /run/esb-tmp rw - tmpfs tmpfs rw
3 1 8:1 /var/lib/docker/volumes/tmp/_data /var/tmp rw master:1 - ext4 /dev/sda rw
"""
PATHS = ("/var/tmp/out", "/var/tmp/shared/out", "/run/esb-tmp/out", "/run/out", "/dev/ttyS0", "/mnt/share/a", "/srv/a")
PRIVATE = ["/var/tmp/out", "/run/esb-tmp/out"]


@pytest.fixture
def add_process(tmp_path, monkeypatch):
    monkeypatch.setattr(private_mounts, "PROCESSES", tmp_path)

    def add(number: int, parent: int, mounts: str, words: str = "esb run") -> None:
        folder = tmp_path / str(number)
        folder.mkdir()
        (folder / "status").write_text(f"Name:\tesb\nPPid:\t{parent}\n")
        (folder / "mountinfo").write_text(mounts)
        (folder / "cmdline").write_text(words.replace(" ", "\0"))

    return add


def list_private(process: int) -> list[str]:
    return [path for path in PATHS if read_view(process).find_private(Path(path))]


@pytest.mark.parametrize("is_systemd_hidden", [False, True])
def test_a_service_and_its_workers_know_their_private_folders(add_process, is_systemd_hidden):
    if not is_systemd_hidden:
        add_process(1, 0, MACHINE)
    add_process(20, 1, SERVICE, "esb run --workers 2")
    add_process(21, 20, SERVICE, "esb run --worker 1/2")
    assert list_private(20) == list_private(21) == PRIVATE


@pytest.mark.parametrize(("parent", "outside"), [(0, ""), (1, CONTAINER), (1, MACHINE)])
def test_the_volumes_and_the_tmpfs_of_a_container_are_not_private(add_process, parent, outside):
    add_process(1, 0, outside)
    add_process(20, parent, CONTAINER)
    assert list_private(20) == []


def test_a_link_into_a_private_folder_is_followed_and_a_loop_ends(add_process, tmp_path):
    add_process(20, 1, SERVICE)
    (tmp_path / "link").symlink_to("/var/tmp")
    (tmp_path / "loop").symlink_to("loop")
    view = read_view(20)
    assert view.find_private(tmp_path / "link" / "new" / "out") == Path("/var/tmp")
    assert view.find_private(tmp_path / "link" / ".." / "out") is None
    assert view.find_private(tmp_path / "loop" / "out") is None


def test_nothing_is_private_where_the_system_shows_no_mounts(add_process):
    assert list_private(20) == []
