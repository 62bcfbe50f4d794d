"""Plans messages without storing or sending anything.

Begin with `replan.py`, which plans a stored message with any configuration. `explain.py` shows the decisions for one
message, `impact.py` compares two configurations, and `esb/admin/repair/` previews a replay.
"""
