"""Brings stored data to the current key of `[bus] encrypt`. The sealing itself is in the engine."""
