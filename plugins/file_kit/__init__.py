"""The rules that all sources and targets of files share, wherever the files are.

For a source, begin with `source_rules`, which has the common constants. Then `file_names` selects the files to read,
`file_order` sorts them, `markers` has the option `trigger`, and `rejected_files` formats the rejected rows of a file.
`unpacking` has the option `unpack`, for which `archives` extracts files.

For a target, begin with `target_rules`. Then `new_names` makes and checks the names of written files, and
`numbered_names` finds a free name.
"""
