# Put this file beside your manage.py, the package "project", and a requirements.txt with django-raftsqlite and gunicorn.
FROM python:3.13-slim

# XDG_RUNTIME_DIR is for gunicorn's control socket.
ENV PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 XDG_RUNTIME_DIR=/tmp
WORKDIR /srv/site

COPY requirements.txt ./
RUN pip install --no-cache-dir -r requirements.txt

# Run "manage.py collectstatic" before you build, and list the directories with your keys in .dockerignore.
COPY . ./

# All containers of a node need the same user id, and files on the volume keep it. It is a number, so that Kubernetes can see
# that it is not root.
RUN useradd --uid 10001 --no-create-home site \
    && install --directory --owner=site --mode=0700 /srv/data
USER 10001
VOLUME /srv/data
EXPOSE 7100 8000

# The node, and gunicorn as its child. Add "--workers", "1" after "serve" to run tasks.
CMD ["python", "manage.py", "raft", "serve", "--grace", "25", "--", "gunicorn", "--bind", "0.0.0.0:8000", "--workers", "2", "--threads", "64", "--graceful-timeout", "20", "project.wsgi"]
