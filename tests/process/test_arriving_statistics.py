"""The planner has statistics when ``raft copy`` and ``raft load`` end. Both take Django's ``--noinput``."""

from __future__ import annotations

from .backed_up_site import RunningStore, directory

FILL = "len(ContentType.objects.using('old').bulk_create(ContentType(app_label=n, model=n) for n in range({})))"
ANALYZED = "connection.cursor().execute('SELECT CAST(stat AS INTEGER) FROM sqlite_stat1').fetchone()[0]"


def test_the_statistics_describe_the_rows_that_have_arrived(tmp_path):
    old = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "old.sqlite3")}
    settings = f"DATABASES['old'] = {old}\nINSTALLED_APPS += ['django.contrib.contenttypes']\ndel OPTIONS['archive']"
    with RunningStore(tmp_path, directory(tmp_path / "kept"), settings) as site:
        site("from django.contrib.contenttypes.models import ContentType", "migrate()")
        site("call_command('migrate', database='old', run_syncdb=True, verbosity=0)")
        for rows, line in {
            "1000": f"load {old['NAME']} --no-input",
            "1000, 1100": "copy --from old --to default --noinput",
        }.items():
            site(FILL.format(rows))
            assert "Analyzed django_content_type." in site.raft(line)
            assert site(ANALYZED) == site("ContentType.objects.using('old').count()")
