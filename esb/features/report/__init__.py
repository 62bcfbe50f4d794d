"""The report on a period: volume, failures, causes and delays."""
