"""What ``deploy.sh`` refuses before it changes a machine, and what it keeps. One host, whose service never starts."""

from __future__ import annotations

import pytest

from .hosts import Failed
from .tutorial import FIRST, Tutorial, site

__all__ = ["site"]

DEPLOY = "sh machines/deploy.sh --no-start"
SETTINGS = """
INSTALLED_APPS = ["django_raftsqlite", "django.contrib.staticfiles", "shop"]
DATABASES["default"]["ENGINE"] = "django_raftsqlite"
DEBUG, STATIC_ROOT, MIDDLEWARE = False, BASE_DIR / "static", []
STATICFILES_DIRS = [BASE_DIR / "assets"]
"""
SITE = f"""
echo 'urlpatterns = []' >shop/urls.py; echo django==5.2 >requirements.txt
mkdir assets static; touch static/a.0123456789ab.js assets/site.js; venv/bin/python manage.py collectstatic --noinput
venv/bin/python manage.py raft init {FIRST} --archive default
echo 'export KEY=leaked' >>machines/environment
sed -i '/^Environment=/s/$/ "IN_UNIT=two words"/' machines/shop.service
printf 'local.py\\n*.env\\n' >.gitignore; git init --quiet; git add --all
"""
ACCIDENTS = {
    "echo DEBUG = True >>shop/settings.py": "shop.settings has DEBUG = True.*--debug",
    "rm -r static": "lacks site.js.*--no-static",
    "echo changed >assets/site.js; mkdir shop/static; touch shop/static/new.js": "lacks site.js, new.js",
    "echo '+ *.example' >machines/exclude; touch .env .env.example": r"would ship \.env, which.*--secrets",
    "echo >machines/backups.age.key": "drop a key that earlier backups need.*--secrets",
    f"venv/bin/python manage.py raft init {FIRST} --no-encrypt": "drop a key that earlier backups need.*--secrets",
    "touch shop/local.py": "git ignores shop/local.py.*--ignored-files",
    "echo KEY=leaked >machines/environment": "drop MAIL, bring back an earlier KEY.*--secrets",
    "sed -i '3i Restrat=no' machines/shop.service": "shop.service, line 3: Unknown",
    "sed -i '/^ExecStart/s/$/ # more/' machines/shop.service": r"shop.service, line \d+: move the comment",
    "sed -i '2i notes # mine' machines/exclude": "exclude, line 2: move the comment",
    f"sed -i '2i # mine' machines/{FIRST}/machine.json": "machine.json, line 2",
}


@pytest.mark.timeout(600)
def test_a_checkout_does_no_harm_silently_and_needs_no_secrets(site: Tutorial) -> None:
    def installed() -> str:
        return site.hosts.run("cat /etc/shop/* | cksum; find /srv/shop -type f | sort | xargs cksum", on=FIRST)

    site.buy(FIRST)
    site.hosts.run("mkdir shop")
    site.install()
    site.type("venv/bin/django-admin startproject shop .")
    site.hosts.write("/root/shop/shop/settings.py", SETTINGS)
    site.type(f"{SITE}{DEPLOY}")
    site.type(f"printf 'KEY=renewed\\nMAIL=1\\n' >machines/environment; mv static/a.* static/b.js; {DEPLOY}")
    variables = "import os; print(*map(os.environ.get, ['HOME', 'USER', 'IN_UNIT', 'KEY']))"
    said = site.hosts.run(f'shop-manage shell -v0 -c "{variables}"', on=FIRST)
    assert said.strip() == "/srv/shop shop two words renewed"
    before = installed()
    assert "a.0123456789ab.js" in before, "the previous release's pages may still ask for it"

    for change, message in ACCIDENTS.items():
        with pytest.raises(Failed, match=f"(?s){message}.*was not changed"):
            site.type(f"rm -rf ../copy; cp -a . ../copy; cd ../copy; {change}; {DEPLOY}")
    assert installed() == before

    site.type("rm machines/.gitignore; git check-ignore machines/authority.key; git checkout machines/.gitignore")
    site.type("git clean -qfX; test ! -e machines/environment; test ! -e machines/authority.key")
    site.type(f"echo DEBUG = True >>shop/settings.py; touch shop/local.py; {DEPLOY} --debug --ignored-files")
    site.type(f"touch notes; printf ' notes \\r\\n' >>machines/exclude; {DEPLOY}")
    site.hosts.run("grep KEY=renewed /etc/shop/environment; test ! -e /srv/shop/notes", on=FIRST)
    assert site.hosts.run("stat -c %U:%a /etc/shop/backups.age.key", on=FIRST).strip() == "shop:600"
    assert "a.0123456789ab.js" not in installed()
    with pytest.raises(Failed, match=r"git ignores shop/local\.py"):
        site.type(f"rm shop/local.py; {DEPLOY}")
