# Three containers that run "raft serve", for trying it out on one machine. For production, run one on each of three machines.
# ./raft holds the certificates: node1.pem, node1.key, ..., authority.pem. See deploy/README.md.
x-web: &web
  build: .
  restart: unless-stopped
  # 25 s for gunicorn, and 30 s for the node to hand over and close its files.
  stop_grace_period: 55s
  healthcheck:
    test: ["CMD", "python", "-c", "import urllib.request; urllib.request.urlopen('http://localhost:8000/raft/readyz?leader', timeout=5)"]
    interval: 10s
    timeout: 6s
    start_period: 20s

# "host": false is for commands and further containers; "raft serve" hosts in any case.
services:
  node1:
    <<: *web
    hostname: node1
    environment: &environment1
      RAFTSQLITE_DEFAULT: >-
        {"NAME": "/srv/data/db.sqlite3", "OPTIONS": {"host": false, "node": "node1:7100", "peers": ["node1:7100", "node2:7100", "node3:7100"],
        "tls": {"certificate": "/run/raft/node1.pem", "key": "/run/raft/node1.key", "authority": "/run/raft/authority.pem"}}}
    volumes: &volumes1 [data1:/srv/data, ./raft:/run/raft:ro]
    ports: ["127.0.0.1:8000:8000"]

  node2:
    <<: *web
    hostname: node2
    environment: &environment2
      RAFTSQLITE_DEFAULT: >-
        {"NAME": "/srv/data/db.sqlite3", "OPTIONS": {"host": false, "node": "node2:7100", "peers": ["node1:7100", "node2:7100", "node3:7100"],
        "tls": {"certificate": "/run/raft/node2.pem", "key": "/run/raft/node2.key", "authority": "/run/raft/authority.pem"}}}
    volumes: &volumes2 [data2:/srv/data, ./raft:/run/raft:ro]
    ports: ["127.0.0.1:8001:8000"]

  node3:
    <<: *web
    hostname: node3
    environment: &environment3
      RAFTSQLITE_DEFAULT: >-
        {"NAME": "/srv/data/db.sqlite3", "OPTIONS": {"host": false, "node": "node3:7100", "peers": ["node1:7100", "node2:7100", "node3:7100"],
        "tls": {"certificate": "/run/raft/node3.pem", "key": "/run/raft/node3.key", "authority": "/run/raft/authority.pem"}}}
    volumes: &volumes3 [data3:/srv/data, ./raft:/run/raft:ro]
    ports: ["127.0.0.1:8002:8000"]

volumes:
  data1:
  data2:
  data3:
