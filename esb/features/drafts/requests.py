"""The parameters of the endpoints for drafts."""

from typing import Required

from esb.admin.request_types import OnBehalf, PlanRequest, PlaygroundRequest


class DraftRequest(OnBehalf):
    draft: str


class RevisionRequest(DraftRequest, total=False):
    """`revision` is the one that the caller has seen."""

    revision: Required[int]
    reason: str


class OpenRequest(OnBehalf, total=False):
    file: str


class SaveRequest(RevisionRequest):
    text: str


class FormRequest(OnBehalf, total=False):
    """With `draft` and `revision` an earlier submission is changed."""

    template: Required[str]
    route: Required[str]
    fields: dict[str, str]
    reason: str
    draft: str
    revision: int


class DraftPlanRequest(DraftRequest, PlanRequest):
    pass


class DraftMessage(DraftRequest, PlaygroundRequest):
    pass


class DraftApplyRequest(RevisionRequest, total=False):
    plan: Required[str]
    moved: dict[str, str]
    break_glass: bool
    probe: bool
