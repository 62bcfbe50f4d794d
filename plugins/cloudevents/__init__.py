"""CloudEvents 1.0 as pure functions, for `plugins/steps/cloudevents.py` and for targets with `cloudevents`.

`event.py` has the attributes and their rules, `json_format.py` the structured mode, and `bindings.py` the binary mode
of each protocol. An outgoing event is stored in the structured mode, which any target can send.
"""
