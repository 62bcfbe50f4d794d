"""The objects that travel through the bus: messages, deliveries, their ids, and the trees of their bodies.

Begin with `message.py`: `Message` and `Delivery`. A body arrives as bytes (`bodies/`), and is read into a tree
(`trees/`) of single values (`values/`, `dates/`). `xml/` and `csv/` have the rules of these formats that the core
needs too. `shapes/` describes documents, and `masking/` hides their sensitive values.

Code that depends on why something has happened reads a cause from `causes.py`, never the words of a reason.
`docs/concepts/store-format.md` lists the effect of each cause.
"""
