"""The steps that ``deploy.sh`` carries out on a machine: ``python3 -m deploy_steps HOST RUN STEP [WORD ...]``.

``raft init`` copies this package beside ``deploy.sh``. It runs as root with the standard library alone, since the
machine may have another release of django-raftsqlite, or none. In the stage, ``deploy.sh`` has filled three
directories: ``project``, ``shared`` with the files for all machines, and ``own`` with those for this machine.

- A machine records a digest of each installed file, and copies a file aside before changing it. That journal survives
  a crash, and the next deploy finishes or undoes it. The journals are closed only when all machines answer.
- An ssh session holds a ``flock`` on each machine for as long as the script sends it a line every second.
- ``founder.env`` has ``peers``, and is installed only until a site's first deploy has finished. Then comes
  ``member.env``, which has ``join``, so that a lost disk never starts a new cluster.
- ``/etc/shop/release`` has the id of the machine's release, and the number and id of the last finished deploy. The id
  is a hash of the shipped files, the shared unit and the shared variables. The number rises when a deploy has
  finished on a majority. ``raft serve`` runs no children if other members report a later deploy with another id.
  Without the file, as in a container, it always serves.
"""
