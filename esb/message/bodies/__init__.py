"""Bodies as bytes: their media type, encoding and compression, and how they are joined, compared and shown."""
