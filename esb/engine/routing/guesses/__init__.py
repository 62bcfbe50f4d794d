"""Decides what a guess comes to, and finds the setting that corrects it. Begin with `doubts.py`, then read
`doubt_review.py`."""
