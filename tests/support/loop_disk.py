"""A disk whose power can be cut: ext4 on a loop device, with an image of its own."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from support.waiting import block_until

IMAGE_BYTES = 1_000_000_000
"""The image is sparse."""


def _run(*command: object) -> str:
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(f"{command[0]}: {done.stderr.strip()}")
    return done.stdout.strip()


class LoopDisk:
    """The image has what the file system has written to its device, and nothing of its page cache. With `commit=300`
    that is only what was synced. So a copy of the image is what a synchronous mirror holds."""

    def __init__(self, folder: Path) -> None:
        self.root = folder / "disk"
        self._image, self._mirror = folder / "image", folder / "mirror"
        self._device = ""

    def format(self) -> None:
        self.root.mkdir()
        self._image.touch()
        os.truncate(self._image, IMAGE_BYTES)
        _run("mkfs.ext4", "-q", "-N", 8000, "-J", "size=4", "-E", "lazy_itable_init=0", self._image)

    def mount(self) -> None:
        """The kernel detaches the device when it is unmounted."""
        _run("mount", "-t", "ext4", "-o", "loop,commit=300", self._image, self.root)
        self._device = _run("findmnt", "-n", "-o", "SOURCE", "--mountpoint", self.root)

    def unmount(self) -> None:
        """Waits for killed processes to close their files."""

        def is_unmounted() -> bool:
            return subprocess.run(["umount", self.root], capture_output=True, check=False).returncode == 0

        if self.root.is_mount():
            try:
                block_until(is_unmounted, "no process uses the disk", seconds=30)
            except AssertionError:
                _run("umount", "--lazy", self.root)
                raise

    def sync(self) -> None:
        _run("sync", "--file-system", self.root)

    def mirror(self) -> None:
        """Copies the device. No process may write meanwhile."""
        _run("cp", "--sparse=always", self._image, self._mirror)

    def fail(self) -> None:
        """Makes every read and write of the device fail, as on a machine that is fenced from its storage."""
        os.truncate(self._image, 0)
        _run("losetup", "--set-capacity", self._device)

    def switch_to_mirror(self) -> None:
        self.unmount()
        self._mirror.replace(self._image)
        self.mount()

    def remove(self) -> None:
        self.unmount()
        self._image.unlink(missing_ok=True)
        self._mirror.unlink(missing_ok=True)


@contextmanager
def loop_disk(folder: Path) -> Iterator[LoopDisk]:
    """A mounted disk. Skips the test where there can be none."""
    if os.geteuid() != 0:
        pytest.skip("only root may mount a loop device")
    if missing := [name for name in ("mkfs.ext4", "losetup", "mount", "findmnt") if not shutil.which(name)]:
        pytest.skip(f"needs {', '.join(missing)}: the Debian packages e2fsprogs and mount")
    disk = LoopDisk(folder)
    try:
        disk.format()
        try:
            disk.mount()
        except OSError as error:
            pytest.skip(f"this machine refuses a loop device: {error}")
        yield disk
    finally:
        disk.remove()
