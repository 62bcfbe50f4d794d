"""Ingress: runs the sources and accepts their messages.

Read the way of a message in this order:

1. `acceptor.py`: the `accept` that a source calls. It returns when the message is on disk.
2. `preparer.py`: admits the message and has it planned, by `esb/engine/routing`.
3. `committer.py`: commits it with its deliveries, by `esb/engine/store`.

`ingress_context.py` has the dependencies of these three. The other modules have one topic each:

- A sender waits for a reply: `reply_waiter.py`, `reading_requests.py`, `request_problems.py`.
- Messages are delivered before they are stored: `first_sender.py`.
- Another worker owns a message: `forwarding.py`.
- Sources are opened, watched and retried: `source_runner.py`, `poll_watch.py`, `stored_problems.py`.
"""
