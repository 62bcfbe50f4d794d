"""Processes stored messages again: sends what is different or missing now, and lists what went to a wrong target.

`esb/admin/repair/` compares and repairs one message. Begin with `search.py`, which selects the messages.
"""
