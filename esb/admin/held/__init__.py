"""The admin operations on held items: dead letters, and parked or quarantined messages.

Read `dead_letter_commands.py` (the endpoints), `actions.py` (which actions can work), `dead_letter_details.py` and
`titles.py` (how an item is shown), and `running_release.py` (how it is sent). `failed_deliveries.py` and
`release_preview.py` preview a repair. `outdated_items.py` and `outdated_watch.py` find the items that would overwrite a
newer value.
"""
