"""The checks that this node's database file matches the log, and the handling of a file that does not.

- ``note`` records the state in which each hosting process leaves the file, and detects changes made in between.
- ``start_gate`` blocks reads after a start until the file has regained any lost writes, and the node has caught up.
- ``suspect`` marks the file as suspect, which stops reads and writes until the file is replaced by a healthy copy.
- ``divergence`` continuously compares the digests of the changes that the members have applied.
- ``verification`` compares the members' whole content, row by row, on request or if another program opened the file.
"""
