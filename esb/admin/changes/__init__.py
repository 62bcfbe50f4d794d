"""Changes of the configuration: plan, apply, approvals and rollback.

Read `config_plan.py` first, then `applying.py`, and then their endpoints in `config_versions.py`.

Each new way to change a running bus must call `rule_check.py`, and needs an entry in `WAYS` of
`tests/features/policy/test_ways_of_change.py`.
"""
