"""The page for browsers: one module and one template for each page, listed in `site.py`."""
