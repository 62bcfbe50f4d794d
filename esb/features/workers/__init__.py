"""The workers of one bus on one machine: each process has its own store, and they share limits, sources and messages.

Begin with `worker_group.py` for how a worker reaches the others, and `ownership.py` for which worker must get a
message.
"""
