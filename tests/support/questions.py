"""Questions to the manual's search. Each has a pattern for the addresses (`path#anchor`) that answer it."""

EVERYDAY_QUESTIONS = {
    "map XML to JSON": r"^(tasks|getting-started)/.*map|^reference/maps",
    "field mapping": r"^(tasks|getting-started)/.*map|^reference/maps",
    "date format": r"^tasks/dates",
    "retry": r"^tasks/retries",
    "resend a message": r"^tasks/replay",
    "SFTP upload": r"^tasks/sftp-upload",
    "password secret": r"^tasks/passwords",
    "how long are messages kept": r"^tasks/retention",
    "disk full": r"^tasks/troubleshooting.*disk",
    "email alert": r"^tasks/alerts",
    "run as a service": r"^tasks/deployment",
    "cron schedule": r"timer\.md",
    "HTTPS certificate": r"^tasks/https",
}
