"""The manual as data, and the one search of `esb docs`, the page's Help and the site."""
