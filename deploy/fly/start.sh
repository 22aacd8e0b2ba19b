#!/bin/sh
# Starts the node and the web server of this machine. With arguments, it runs another command with the same
# settings and as the same user: sh /srv/site/start.sh python manage.py raft status
set -eu
cd "$(dirname "$0")"

# One machine for each of the process groups node1, node2 and node3, so that its name stays.
name() { echo "$1.process.$FLY_APP_NAME.internal:7100"; }

RAFTSQLITE_DEFAULT=$(cat <<JSON
{"NAME": "/srv/data/db.sqlite3",
 "OPTIONS": {"host": false,
             "node": "$(name "$FLY_PROCESS_GROUP")",
             "peers": ["$(name node1)", "$(name node2)", "$(name node3)"],
             "tls": {"certificate": "/run/raft/node.pem", "key": "/run/raft/node.key", "authority": "/run/raft/authority.pem"}}}
JSON
)
export RAFTSQLITE_DEFAULT

if [ $# -eq 0 ]; then
  # A new volume, and the files that fly.toml writes, belong to root.
  chown site:site /srv/data
  chown -R site:site /run/raft
  set -- python manage.py raft serve --grace 25 -- gunicorn --bind "[::]:8000" --workers 2 --threads 4 --graceful-timeout 20 project.wsgi
fi
exec setpriv --reuid=site --regid=site --clear-groups "$@"
