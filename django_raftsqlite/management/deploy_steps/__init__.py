"""The steps that ``deploy.sh`` carries out on a machine: ``python3 -m deploy_steps HOST RUN STEP [WORD ...]``.

``raft init`` copies this package beside ``deploy.sh``. It runs as root with the standard library alone, since the
machine may have another release of django-raftsqlite, or none. In the stage, ``deploy.sh`` has filled three
directories: ``project``, ``shared`` with the files for all machines, and ``own`` with those for this machine.
"""
