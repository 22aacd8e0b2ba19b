"""The verbs of ``manage.py raft``. Each is a module with the verb's name and two functions.

- ``add(verbs)`` adds the verb and its arguments to the command's parser.
- ``run(context)`` carries it out, and raises CommandError if it cannot. See :class:`~..context.Context`.

A new verb also needs a line in the table of ``commands/raft.py``.
"""
