# Put this file, fly.toml, start.sh and deploy.sh beside your manage.py, the package "project", and a requirements.txt with
# django-raftsqlite and gunicorn.
FROM python:3.13-slim

# XDG_RUNTIME_DIR is for gunicorn's control socket.
ENV PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 XDG_RUNTIME_DIR=/tmp
WORKDIR /srv/site

COPY requirements.txt ./
RUN pip install --no-cache-dir -r requirements.txt

# Run "manage.py collectstatic" before you build, and list the directories with your keys in .dockerignore.
COPY . ./

RUN useradd --uid 10001 --no-create-home site
EXPOSE 7100 8000

# start.sh runs as root, because a new volume belongs to root. It gives the volume to the user "site", and becomes that user.
CMD ["sh", "start.sh"]
