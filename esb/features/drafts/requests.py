"""The parameters of the endpoints for drafts."""

from typing import Required

from esb.admin.request_types import ActingUser, PlanRequest, PlaygroundRequest, SeenPlan


class DraftRequest(ActingUser):
    """A request that names a draft by its ID."""

    draft: str


class RevisionRequest(DraftRequest, total=False):
    """A request to act on a draft. `revision` is the revision that the caller has seen."""

    revision: Required[int]
    reason: str


class OpenRequest(ActingUser, total=False):
    """A request to begin a draft of a file, by default of the main file."""

    file: str | None
    append: str


class SaveRequest(RevisionRequest):
    """A request to save the text of a draft."""

    text: str


class DraftPlanRequest(DraftRequest, PlanRequest):
    """A request for the plan of a draft."""


class DraftMessage(DraftRequest, PlaygroundRequest):
    """A request to try a message on a draft in the playground."""


class DraftApplyRequest(RevisionRequest, SeenPlan, total=False):
    """A request to apply a draft. `plan` is the hash of the plan that the caller has seen."""

    break_glass: bool
    probe: bool
