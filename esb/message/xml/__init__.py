"""XML as the core needs it: for contracts, comparisons and copies. The codec is `plugins/formats/xml`.

Begin with `xml_document.py`. `xml_order.py` sorts elements by an XML Schema, and `xml_losses.py` finds what a copy
has lost.
"""
