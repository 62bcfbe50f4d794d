"""The sources and targets: files, HTTP, SQL, brokers, timers, external programs and others.

Begin with `memory.py`, which has a source and a target in a few lines. Then read `file/` and `amqp/`.
"""
