"""Changes of the configuration: plan, apply, approvals and rollback.

Each new way to change a running bus must call `rule_check.py`, and needs an entry in `WAYS` of
`tests/features/policy/test_ways_of_change.py`.
"""
