"""Canary trials: another configuration plans a share of the messages."""
