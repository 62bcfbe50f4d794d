"""Authenticates the callers of our own endpoints, by tokens, passwords and certificates. Read in this order:

- `gate` admits a caller, and logs, counts and slows down refused logins.
- `passwords`, `certificates` and `plugin_check` are the simple checks.
- `jwt_verifier`, `introspection` and `openid` check tokens by the rules in `claims`. They call their identity provider
  through `provider`.
- `directory` checks a password by LDAP, with `ldap_session` and `ldap_groups`.
"""
