"""The networking kits from which adapters are built, and the checks of callers. Read the part that you need:

- Framed protocols: `frames` finds the messages in a byte stream, and `connection` sends and receives them. `serving`
  has the sources, and `pool` the connections of a target. `options` and `components` declare both.
- Brokers: an adapter implements `broker_session`, and `consumer` runs it.
- Client libraries: `client_pool` lends their connections, and `server_pool` shares them among components,
  by `pool_limits` and `pool_shares`.
- Schema registries: `registry_framing` serves the codecs, through `schema_cache` and `schema_registry`.
- Security: `tls`, `server_tls`, `egress` and `tokens`. `callers/` authenticates incoming requests.
- Stand-ins for `esb plugin check`: `peers` and `peer_servers`.
"""
