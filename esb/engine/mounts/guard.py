"""Keeps sources and targets out of the empty mount point of a share that they have used."""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import Struct

from esb.clock import cancel_and_wait
from esb.engine.delivery.sender import Unmounted
from esb.engine.mounts.known_mounts import KnownMounts
from esb.engine.mounts.mount_table import AUTOFS, ROOT, Mount, MountTable, has_lost_share, read_mounts
from esb.engine.routing.component_services import BusServices
from esb.engine.store.outbox.early_retries import release_unmounted
from esb.engine.store.store import Store
from esb.errors import StoreError
from esb.plugin.mounts import Mounts
from esb.redaction import printable

log = logging.getLogger("esb.health")

CHECK_INTERVAL_S: Final = 1.0
MAX_VERIFIED_FOLDERS: Final = 10_000


class LostShare(Struct, frozen=True):
    """Describes a folder that has lost its share: the mount that it is on `now`, and the reason for the status."""

    now: Mount
    reason: str


class BusMounts:
    """Makes the mount guards of one bus's components, and holds the state that they share. `wake` tells the lanes of
    targets that deliveries are due.
    """

    def __init__(self, store: Store, services: BusServices, wake: Callable[[Sequence[str]], None]) -> None:
        self.known = KnownMounts(store, services.clock)
        self.services = services
        self._store = store
        self._wake = wake
        self.own_disks: Collection[Path] = {ROOT, read_mounts().find(store.folder).point}
        self.open_guards: set[MountGuard] = set()
        self.loop = asyncio.get_running_loop()

    def make_guard(self, component: str) -> Mounts:
        """Returns a new guard for the folders of a component, which becomes its `Context.mounts`."""
        return MountGuard(component, self)

    async def release(self, target: str) -> None:
        """Makes the target's deliveries due that have waited for a network share to be mounted. Raises StoreError."""
        if self._store.backlog.has_waiting(target):
            await self._store.write(partial(release_unmounted, target=target))
            self._wake([target])

    def accept_moves(self, scope: str, name: str) -> None:
        """Lets a target or a route go on using the folders that have lost their share, on the mounts that they are on
        now.
        """
        for guard in self.open_guards:
            if guard.owner == (scope, name):
                guard.accept_moves()


class MountGuard(Mounts):
    """Checks that the folders of one component are still on the shares that they were on before, and raises Unmounted
    if not.
    """

    def __init__(self, component: str, bus: BusMounts) -> None:
        self._component = component
        self._bus = bus
        self._known = bus.known
        self._verified: dict[Path, tuple[int, ...]] = {}
        self._losses: dict[Path, LostShare] = {}
        self._changed = asyncio.Event()
        self._reported: object = None
        self._may_have_waiting = True

    @property
    def owner(self) -> tuple[str, str]:
        """The scope and the name of the route or target that this component belongs to, as `esb resume` takes them."""
        scope, name, *_ = self._component.split(".")
        return scope, name

    @asynccontextmanager
    async def watch(self, folder: Path) -> AsyncIterator[None]:
        watching = asyncio.create_task(self._watch(folder), name=f"mounts of {self._component}")
        self._bus.open_guards.add(self)
        try:
            yield
        finally:
            self._bus.open_guards.remove(self)
            await cancel_and_wait(watching)
            if self._is_reported():  # a reload may have given the target another folder
                del self._bus.services.healths[self._component]
            with suppress(StoreError):
                await self._known.save()

    def require(self, folder: Path) -> None:
        identity = _identify(folder)
        if identity is not None and self._verified.get(folder) == identity and not self._losses:
            return
        table = read_mounts()
        for place in (*reversed(folder.parents), folder):
            self._compare(place, table)
        self._note_share(table.find_entrance(folder), table.find(folder))
        if len(self._verified) >= MAX_VERIFIED_FOLDERS:
            self._verified.clear()
        if identity is not None and identity == _identify(folder):  # the share may have returned meanwhile
            self._verified[folder] = identity

    def list_below(self, folder: Path) -> Sequence[Path]:
        return [place for place in self._known.list_folders(self._component) if folder in place.parents]

    def accept_moves(self) -> None:
        """Accepts the present mounts of the folders whose network share is gone, so that they can be used again."""
        for folder, loss in self._losses.copy().items():
            extra = {"component": self._component}
            log.warning("%s uses %s without its share from now on", self._component, folder, extra=extra)
            self._note(folder, loss.now)

    def _compare(self, folder: Path, table: MountTable) -> None:
        """Compares the present mount of exactly this folder with the known one, if there is any. Raises Unmounted if it
        has lost its share.
        """
        before = self._known.find(self._component, folder)
        if before is None:
            return
        now = table.find(folder)
        if not has_lost_share(before, now, self._bus.own_disks):
            self._losses.pop(folder, None)
            self._note(folder, now)
            return
        reason = printable(
            f"{Unmounted.code} the share is not mounted at {folder}. Mount it. If the folder has moved for good, "
            "accept it where it is now"
        )
        if folder not in self._known.list_folders(self._component):
            self._note(folder, before)  # the accepted move of another component must not count for this one
        self._may_have_waiting = True
        is_new = folder not in self._losses
        self._losses[folder] = LostShare(now, reason)
        if is_new:
            self._wake()
        raise Unmounted(reason)

    def _note_share(self, folder: Path, mount: Mount) -> None:
        """Remembers on which mounted share a folder is first seen, so that a later unmount can be detected. Only
        `_compare` and an operator replace a known mount.
        """
        is_share = mount.point not in self._bus.own_disks and mount.kind != AUTOFS
        if is_share and self._known.find(self._component, folder) is None:
            self._note(folder, mount)

    def _note(self, folder: Path, mount: Mount) -> None:
        if self._known.note(self._component, folder, mount):
            self._wake()

    def _wake(self) -> None:
        self._bus.loop.call_soon_threadsafe(self._changed.set)

    def _note_shares_below(self, folder: Path) -> None:
        """Remembers the shares that are mounted on subfolders of this folder. Another worker may be the only one that
        has written to a subfolder before its share goes.
        """
        real = os.path.realpath(folder)
        prefix = real.rstrip("/") + "/"
        for point, mount in read_mounts().mounts.items():
            if str(point).startswith(prefix):
                self._note_share(folder / point.relative_to(real), mount)

    def _check(self, folder: Path) -> None:
        for place in (folder, *self._losses.copy()):
            with suppress(Unmounted):
                self.require(place)
        self._note_shares_below(folder)

    async def _watch(self, folder: Path) -> None:
        """Saves new mounts, and checks the folders also while no message comes. It rests while no share is known."""
        while True:
            self._changed.clear()
            with suppress(OSError):  # the next poll or delivery reports it
                await asyncio.to_thread(self._check, folder)
            if not self._known.list_folders(self._component):
                await self._changed.wait()
                continue
            with suppress(StoreError):  # the status names a store that fails
                await self._report_target()
                await self._known.save()
            with suppress(TimeoutError):
                async with asyncio.timeout(CHECK_INTERVAL_S):
                    await self._changed.wait()

    async def _report_target(self) -> None:
        """Sets the health of a target. A source reports its own with each poll."""
        scope, name = self.owner
        if scope != "target":
            return
        services = self._bus.services
        losses = list(self._losses.copy().values())
        if losses:
            services.health(self._component, "down", losses[0].reason, "D475")
            self._reported = services.healths[self._component]
            return
        if self._is_reported():
            services.health(self._component, "up", "")
        if self._may_have_waiting:
            await self._bus.release(name)
            self._may_have_waiting = bool(self._losses)

    def _is_reported(self) -> bool:
        return self._reported is not None and self._bus.services.healths.get(self._component) is self._reported


def _identify(folder: Path) -> tuple[int, ...] | None:
    """The device and the inode of a folder; None if it cannot be reached. A folder that is not created yet, as `bad`
    often is, has those of its parent and a zero."""
    try:
        state = os.stat(f"{folder}/.")  # noqa: PTH116 - only the dot makes an automounter mount the folder itself
    except FileNotFoundError:
        if os.path.lexists(folder):  # a link that leads nowhere, or an automounter that has failed
            return None
        above = _identify(folder.parent)
        return None if above is None else (*above, 0)
    except OSError:
        return None
    return state.st_dev, state.st_ino
