"""The programs of `make docs`, which write the generated parts of the manual. They are not installed with esb."""
