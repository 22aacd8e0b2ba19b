"""The parts of ``manage.py raft`` and ``manage.py runcluster``, and a connector for django-dbbackup's commands."""
