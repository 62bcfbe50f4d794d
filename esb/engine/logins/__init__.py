"""The state that all uses of one login share, so that a wrong password does not lock the account (R17)."""
