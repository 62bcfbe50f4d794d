"""A pytest plugin by which esb in the process of the tests starts its helper processes as forks, as a forked bus does.

Their imports would cost more than the rest of a test. The pid of such a process is that of a stand-in, so the planners,
which tests stop by signals, are no forks."""

from collections.abc import Iterator

import pytest
from support import forked

from esb.hooks import list_features


class ForkedSys:
    """Stands in for `sys`. It starts the fork server only with the first process."""

    @property
    def executable(self) -> str:
        return forked.python()


@pytest.fixture(autouse=True, scope="module")
def forked_children(request: pytest.FixtureRequest) -> Iterator[None]:
    """Plans, checks of plugins, and the trials of the workbench. One file tests the process of the trials itself."""
    modules = ["esb.admin.changes.plan_process", "esb.testing.plugin_checks.process"]
    if "workbench" in list_features() and request.path.stem != "test_workbench_in_bus":
        modules.append("esb.features.workbench.process")
    with pytest.MonkeyPatch.context() as patch:
        for module in modules:
            patch.setattr(f"{module}.sys", ForkedSys())
        yield
