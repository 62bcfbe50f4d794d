"""Delivery: brings committed deliveries to their targets, with retries, pauses and rate limits.

The guarantee is at-least-once: a delivery stays in the outbox until its outcome is committed, so a crash can repeat it,
but cannot lose it. One that cannot be delivered becomes a dead letter, is parked, or expires.

A *row* is a delivery as the store has it (`StoredDelivery`), and `row.row` is its number. A *lane* has the workers of
one target. An attempt gives a *result*: a receipt or an error. The *outcome* is the new state that follows from it.

Read in the order in which a delivery passes:

1. `outbox_relay` passes new rows to the `prefetch_window` of their target, and `ready_rows` is its queue.
   `queue_shares` lets partners and hosts take turns, and `broker_queue` keeps their backlog out of the broker.
2. `lane` has the workers. `lane_factory` puts its parts together, and `lane_context` has their dependencies.
3. `grouping` chooses the rows of an attempt: one, all that are ready (`pipelining`), or a batch (`batch_deliveries`).
4. `admission` ends or defers the rows that may not go, and records the others as under way.
5. `sender` gets the adapter's `Delivery` from `delivery_builder`, and `connection` calls the adapter.
6. `outcomes` makes the outcome of a success, and `failures` that of an error, as `failure_policy` decides.
7. `outcome_commits` writes the outcome to the store.

`flow_control`, `connection_switch`, `target_limits` and `outage` decide when an attempt may start, and
`server_health` does so for each host that messages choose. `target_group` chooses among several targets. `sent_record`
and `hidden_values` keep secrets out of the records of attempts.
"""
