"""Merges responses as the admin API does for a GET endpoint."""

from collections.abc import Sequence
from typing import Any

from esb.admin.api.merge_responses import merge_stores
from esb.admin.endpoints import find_endpoint


def merged(path: str, answers: Sequence[Any]) -> Any:
    return merge_stores(find_endpoint("GET", path), answers)
