"""Requests of a source with `keep = "undelivered"`. Nothing is promised to their callers, so they skip the outbox. The
planners and lanes are those of all messages: this package only holds in memory what the store holds for the others."""
