"""rqlite's HTTP API, so that programs in any language, and rqlite's own clients, can use the database of the group.

A request goes through these files::

    wsgi, views    the server of ``manage.py raft http``, and the view for a project's ``urls.py``
    api            what each path does, and for whom
    pages, users   refuse requests of foreign web pages; who asks, and what they may do
    parsing        parameters, statements and their values
    units          splits texts into statements; which of them only read
    statements     which SQL a client may run
    sessions       how new a read must be; session tokens
    workers        the processes in which clients' SQL runs under limits of time and memory
    reading        runs SELECTs in a worker
    rehearsal      runs writes in a worker, where they change nothing, before they are sent
    running        runs the statements of a request, the writes through the group
    repeated       remembers the answer to a request with an Idempotency-Key
    answers        results as JSON, in the types and words that clients know; errors that tell nothing of others
    nodes          the state of the node and of its group
    addresses      where each member serves the API
    keys           the keys of a namespace
    copies         the database as a file, and a file in the place of the database

``limits`` has the sizes above which a request is refused.
"""

__all__: list[str] = []
