"""Bodies as bytes: their media type, encoding and compression, and how they are joined, compared and shown.

Begin with `content_type.py` and `encoding.py`. `body_lines.py` and `batch_envelope.py` join several bodies into one.
`comparison.py` compares bodies for tests, and `diff.py` describes their changes for people.
"""
