"""Weeks of operation that two releases go through in the same way (tests/docs/test_weeks_of_the_last_release.py).

`jobs` has the configurations, `events` draws a week, and `comparison` lists the differences. In the process of a release,
`site` runs the bus on a `machine`, among its `partners`."""
