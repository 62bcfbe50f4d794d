"""Texts of the configuration that come from people without access to the machine: their guard, and their forms."""
