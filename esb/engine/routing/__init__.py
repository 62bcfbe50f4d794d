"""Routing: a pure function from a message and the configuration to its deliveries.

Begin with `planner.py`, which plans one message. `compiled_route.py` compiles a route for it, `step_runner.py` runs the
steps, and `recipient_list.py` makes the deliveries. `fate.py` decides the state, and `plan_record.py` builds the record
for the store. `engine/staged/` continues messages after the commit; `esb/dry_run/` plans them without effects, for
`esb explain` and `esb plan`.
"""
