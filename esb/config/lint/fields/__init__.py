"""Checks that follow the fields of a body through the steps of a route.

Begin with `body_flow.py`, which walks a route, and `body_state.py`, which has what is known about the body at each
step. `unknown_fields.py` then finds reads of fields that do not exist, and `contract_flow.py` compares the result with
a contract.
"""
