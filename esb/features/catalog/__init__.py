"""The static site of `esb catalog`. Begin with `site.py`."""

NEEDS = ("page", "policy")
