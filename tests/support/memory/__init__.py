"""One project with each kind of memory, the days before and after a change, and what its partners must have got."""
