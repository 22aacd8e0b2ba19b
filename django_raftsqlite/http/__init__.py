"""rqlite's HTTP API, so that programs in any language, and rqlite's own clients, can use the database.

A request goes through these files::

    wsgi, views    the server of ``manage.py raft http``, and the view for a project's ``urls.py``
    api            the routes and their permissions
    users          refuses cross-site requests, and authenticates users
    parsing        parameters, statements and their values; which statements only read
    statements     which SQL a client may run
    tables         which tables a client may use, and a model of the database that has only those
    key_actions    which writes reach other tables through the triggers that a foreign key's action fires
    sessions       how new a read must be; session tokens
    workers        the processes in which clients' SQL runs under limits of time and memory
    reading        runs SELECTs in a worker
    rehearsal      runs writes in a worker, where they change nothing, before they are sent
    running        runs the statements of a request, the writes through the cluster
    repeated       remembers the answer to a request with an Idempotency-Key
    answers        encodes results and errors in rqlite's format
    nodes          the state of the node and of its cluster
    addresses      where each member serves the API
    keys           the keys of a namespace, and conditional requests
    copies         downloads and loads the database as a file

``limits`` has the sizes above which a request is refused.

A queued request is rehearsed too, before the server responds. If one of its statements exceeds a limit, the others
are still queued, unless the request has ``?transaction``. A request counts only if its whole body arrives. Every
response is marked ``private, no-store``. Few passwords are checked at a time, and further ones get status 503.
"""

__all__: list[str] = []
