"""The rules for waits between writers.

- ``modes`` states each transaction mode's policy.
- ``deadline`` computes how long a statement waits for the write lock and for rows.
- ``lease_client`` asks for the write lease.
- ``local_reads`` reads a transaction's unchanged tables from the file.
- ``warning`` logs the transaction or statement for which others waited.
"""
