"""Renamed routes and targets: the key `was`, and the configuration with their stored names."""
