"""Binds a request to the configuration that was running when its caller saw the preview."""

from esb.admin.changes.applying import PlanOutdated


def require_seen_config(running: str, seen: str | None) -> None:
    """Raises PlanOutdated unless the hash `running` begins with `seen`. A caller without a preview gives none."""
    if seen and not running.startswith(seen):
        raise PlanOutdated(
            f"the configuration has changed since the dry run or preview, from {seen[:12]} to {running[:12]}. "
            "Look at a new one"
        )
