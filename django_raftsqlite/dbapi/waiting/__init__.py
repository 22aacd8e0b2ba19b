"""The rules for waits between writers.

- ``modes`` states each transaction mode's policy.
- ``deadline`` computes how long a statement waits for the turn and for rows.
- ``gaps`` learns which code computes between its statements, and which waits.
- ``local_reads`` shortens a turn by reading unchanged tables from the file.
- ``rows`` waits for locked rows.
- ``warning`` logs the transaction or statement for which others waited.
"""
