"""A simulated week: senders, faults and an operator act on one bus at random, and a plain model judges the result.

`kinds.py` lists the sources and targets, `actions.py` what can happen, and `judge.py` is the model. To cover something
new, add it to `SOURCES`, `TARGETS` or `ACTIONS`."""
