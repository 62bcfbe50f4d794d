"""The admin API: operator commands over HTTP, for a running or a stopped bus, and the status page. Begin with
`endpoints/`, which lists every endpoint and its handler; `control_bus.py` has most of them."""
