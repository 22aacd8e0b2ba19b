#!/bin/sh
# Sets up the machine {{host}} and starts its service. Run it as root, with the project in /srv/{{name}}.
# Run it again to install changed files: it keeps numbered copies of the old ones, and restarts nothing.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
cd /srv/{{name}}
umask 022

# The user id is the same on all machines, since they may share a directory for backups.
id {{name}} >/dev/null 2>&1 || useradd --uid 10001 --user-group --home-dir /srv/{{name}} --shell /usr/sbin/nologin {{name}}
for folder in /var/lib/{{name}}{{folders}}; do
  [ -d "$folder" ] || install --directory --owner={{name}} --group={{name}} --mode=0700 "$folder"
done

if ! venv/bin/python -c 'import django_raftsqlite' 2>/dev/null; then
  python3 -m venv venv
  venv/bin/pip install --requirement requirements.txt
fi

put() { install -D --compare --backup=numbered "$@"; }
put --mode=0600 "$here/environment" /etc/{{name}}/environment
put --mode=0644 "$here/authority.pem" /etc/{{name}}/authority.pem
put --mode=0600 --owner={{name}} "$here/{{stem}}.key" /etc/{{name}}/{{stem}}.key
put --mode=0644 "$here/{{stem}}.pem" /etc/{{name}}/{{stem}}.pem
put --mode=0644 "$here/{{name}}.service" /etc/systemd/system/{{name}}.service

cat >/usr/local/bin/{{name}}-manage <<'END'
#!/bin/sh
# Runs manage.py with the environment and the user of the service. Run it as root.
set -ae
. /etc/{{name}}/environment
cd /srv/{{name}}
exec setpriv --reuid={{name}} --regid={{name}} --init-groups venv/bin/python manage.py "$@"
END
chmod 0755 /usr/local/bin/{{name}}-manage

/usr/local/bin/{{name}}-manage check
systemctl daemon-reload
systemctl enable --now {{name}}
