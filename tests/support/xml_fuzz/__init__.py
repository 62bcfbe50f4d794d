"""Compares the XML readers of esb with lxml, on sequences of generated and mutated documents."""
