"""Decisions about failures and time, as pure functions and values: retries, circuit breakers, opening hours, and the
limits of a canary trial.

Begin with `retry.py`: it decides what happens after a failed delivery attempt.

To add a rule for retries, add a field to the policy, use it in `decide`, and test it in
`tests/config/policies/test_retry.py`. `History` describes the attempts since the last release by an operator, and
`FailureWriter.failed` fills it. `esb/config/sections/settings.py` checks the values of a policy, and
`esb/dry_run/explain.py` describes it.
"""
