"""`[alert.*]`: one process of the bus watches its figures, keeps one incident for each cause, and sends notifications.

    figures -> trends -> conditions: findings -> lifecycle: incidents -> notification -> channels

Begin with `watcher.py`.
"""
