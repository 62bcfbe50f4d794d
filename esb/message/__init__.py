"""The objects that travel through the bus: messages, deliveries, their ids, and the trees of their bodies.

Begin with `message.py`: `Message` and `Delivery`. A body arrives as bytes (`bodies/`), and is read into a tree
(`trees/`) of single values (`values/`, `dates/`). `xml/` and `csv/` have the rules of these formats that the core
needs too. `shapes/` describes documents, and `masking/` hides their sensitive values.

Code that depends on why something has happened reads a cause from `causes.py`, never the words of a reason.
`docs/concepts/store-format.md` lists the effect of each cause.

The other modules have one topic each:

- IDs and names: `ids.py`, `part_names.py`, `source_names.py`, `topic_names.py`.
- Headers: `header_lines.py`, `header_texts.py`, `passed_headers.py`.
- Requests to targets: `built_request.py`, `caller_rules.py`, `exchange.py`, `refusal_words.py`, `sent_secrets.py`.
- Planning: `bus_state.py`, `delivery_marks.py`, `time_limit.py`.
- What esb has assumed for a message: `guesses.py`, `delivery_guesses.py`, `vanished_rows.py`.
- Schemas: `schemas.py`, `proto_compiler.py`.
- Encryption at rest: `cipher.py`.
- The folder for temporary files: `temporary_files.py`.
"""
