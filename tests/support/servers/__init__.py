"""Real servers on the loopback, started from system packages."""
