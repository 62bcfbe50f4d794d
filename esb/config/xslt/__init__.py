"""Stylesheets: reads their files, finds the version of XSLT that they need, and runs XSLT 2.0 and 3.0 on Saxon.

Begin in `stylesheet.py`. XSLT 1.0 runs on lxml, in the step and in the contract that use it."""
