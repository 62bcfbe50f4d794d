"""The servers of the admin API, and the requests that they pass on to workers and nodes. Begin with `http_api.py`.

To ask other workers and nodes, call `Members.ask` in `members.py`. `Endpoint.ask` says which of them answer. The marks
of `merge_rules.py` say how the fields of their responses are merged, and numbers without a mark are added up.
"""
