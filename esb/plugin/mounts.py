"""Tells a folder whose share is not mounted from one that is only empty or deleted."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from pathlib import Path


class Mounts:
    """Remembers on which mounted shares the folders of one component were.

    All paths are absolute. This base class serves a component without a bus, and remembers nothing.
    """

    def watch(self, folder: Path) -> AbstractAsyncContextManager[None]:
        """Watches the share of a folder during the block.

        Enter it for as long as the component is open. A target is down while one of its folders has lost its share.
        """
        return nullcontext()

    def require(self, folder: Path) -> None:
        """Raises Unavailable if the folder was on a mounted share, and no longer is.

        That error costs a delivery no attempt. The folder need not exist. This call blocks.
        """

    def list_below(self, folder: Path) -> Sequence[Path]:
        """Returns the subfolders of this folder that were seen on a separately mounted network share."""
        return ()
