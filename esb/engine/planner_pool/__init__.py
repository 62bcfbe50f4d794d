"""A pool of further processes that plan costly messages, so that one bus with one store uses all cores.

Begin with `plan_pool.py`, the side of the bus, and `program.py`, which plans in a process. `questions.py` has the
values between them, and `config_copy.py` passes on the configuration. `processes.py` manages the processes,
`process.py` talks to one, and `child.py` is its main loop. `demand.py` and `limits.py` decide whether processes start.
"""
