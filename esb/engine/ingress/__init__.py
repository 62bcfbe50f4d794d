"""Ingress: runs the sources and accepts their messages.

Begin with `acceptor.py`: `accept()` plans a message, commits it with its deliveries, and only then returns.
`source_runner.py` opens the sources and retries them.
"""
