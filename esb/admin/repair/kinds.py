"""The names of the results of a comparison. This module loads no engine."""

from __future__ import annotations

from typing import Literal

Kind = Literal["different", "missing", "wrong", "withdrawn", "outdated", "left_out"]
