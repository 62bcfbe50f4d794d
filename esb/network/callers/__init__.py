"""Checks the callers of our own endpoints: tokens, passwords and certificates, and what follows a refusal."""
