"""The sentences in which releases up to 0.3 stored facts, and the reasons of users that resemble them."""

UID = "0195b6e2-7c1a-7d3e-8f00-5a1b2c3d4e5f"
BATCH = "0123456789abcdef0123456789abcdef.erp"
PLAN = "ab" * 32
POISON = "poison: the process died 3 times while this message was planned"

SENTENCES = [
    ("message", "dropped", f"duplicate of message {UID}", "duplicate", ""),
    ("message", "unmatched", f"duplicate: message {UID} had the key '7' first", "duplicate", ""),
    ("message", "dropped", "duplicate: node b has this key already", "duplicate", ""),
    ("message", "unmatched", "duplicate: this row came before in the file 'a.csv', which this file corrects",
     "duplicate", ""),
    ("message", "dropped", "duplicate: number 4 waits already", "duplicate", ""),
    ("message", "dropped", "duplicate: number -4 has gone on", "duplicate", ""),
    ("message", "dropped", "discarded: a test order", "discarded", ""),
    ("message", "quarantined", "order unknown: it waited for its home, which may have accepted a newer value without "
     "the broker", "order-unknown", ""),
    ("message", "quarantined", POISON, "poison", ""),
    ("message", "open", f"{POISON}; 5 parts are made already: release it, a new message would make them again",
     "poison", ""),
    ("message", "quarantined", "conflict: node b has this key with another body", "conflict", ""),
    ("message", "unmatched", "no case is true", "no-case", ""),
    ("message", "gathered", f"gathered into {UID}", "", UID),
    ("blank message", "done", "erased", "erased", ""),
    ("delivery", "parked", "poison: the process died 3 times during the delivery", "poison", ""),
    ("delivery", "parked", "no-target: the configuration had no target with this name", "no-target", ""),
    ("delivery", "superseded", "replayed to crm, erp", "replayed", ""),
    ("delivery", "due", "D800 the counters are not available: no response", "unnumbered", ""),
    ("attempt", "D641", f"`each` is false for place 1 of 2 in batch {BATCH}: 200", "", BATCH),
    ("pause", "bus", "circuit open after 5 failures in a row: refused", "circuit-open", ""),
    ("pause", "bus", "circuit open after 5 failures in 1m: refused", "circuit-open", ""),
    ("pause", "bus", "20 messages rejected in a row: status 400", "rejections", ""),
    ("action", "apply", f"plan {PLAN}", "", PLAN),
    # In the words of 0.1:
    ("message", "dropped", f"duplicate: it came first as message {UID}", "duplicate", ""),
    ("message", "unmatched", f"duplicate: it came first as message {UID}", "duplicate", ""),
    ("message", "quarantined", "poison: the process died 3 times while this was being planned", "poison", ""),
    ("delivery", "parked", "poison: the process died 3 times while this was under way", "poison", ""),
    ("delivery", "parked", "poison: the process died 3 times while it was under way", "poison", ""),
    ("delivery", "parked", "no-target: the table had no target of this name", "no-target", ""),
]  # fmt: skip
"""The kind of record, its state and its text; then the cause and the link that the text states."""

LOOKALIKES = [
    "duplicate customer number",
    "duplicate: customer 7",
    "no duplicate",
    "discarded article",
    "poisonous goods",
    "no-target: ask sales",
    "no-value in the field",
    "damaged body of a car",
    "replayed too often",
    "circuit open after the storm",
    "all messages rejected in a row",
    "plan B",
    "unknown requester",
]

REASONS = [text for _, _, text, _, _ in SENTENCES] + LOOKALIKES
"""A user may give any of these reasons."""
