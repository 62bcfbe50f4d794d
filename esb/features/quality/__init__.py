"""Figures about the quality of data: daily counts, field profiles, rejected messages, the canary's results.

Begin with `daily_figures.py`.
"""
