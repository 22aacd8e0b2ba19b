"""``raft copy`` between PostgreSQL and one node, beside ``dumpdata`` and ``loaddata`` on a tenth of the rows.

``python -m benchmarks.copying [--rows 1000000]``. Each command's process hosts the node, so its memory counts too.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

from tests.support.postgresql import running_postgresql
from tests.support.sites import Site

MOST_TIME, MOST_MEMORY = 0.2, 1.5
MODELS = """
from django.db import models
class Sale(models.Model):
    note = models.CharField(max_length=100)
    amount = models.DecimalField(max_digits=10, decimal_places=2)
    made = models.DateTimeField(db_index=True)
    paid = models.BooleanField()
    details = models.JSONField()
"""
FILL = """
from django.db import connections
connections["pg"].cursor().execute(
    "TRUNCATE sales_sale; INSERT INTO sales_sale SELECT n, md5(n::text), n / 100.0, now() + n * interval '1 s',"
    " n % 2 = 0, jsonb_build_object('till', n % 7) FROM generate_series(1, {rows}) n"
)
"""
MEASURE = """
import resource, sys, time, django
from django.core.management import call_command
django.setup()
began = time.monotonic()
call_command(*sys.argv[1:], verbosity=0)
print(time.monotonic() - began, resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024)
"""
DIRECTIONS = [("pg", "default"), ("default", "pg")]


def measure(site: Site, line: str) -> tuple[float, float]:
    """Run a command, and return its seconds and its peak memory in MiB."""
    seconds, memory = map(float, site.run("-c", MEASURE, *line.split()).split())
    print(f"  {line:<65}{seconds:7.1f} s{memory:6.0f} MiB", flush=True)
    return seconds, memory


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    rows = parser.parse_args().rows
    with tempfile.TemporaryDirectory(prefix="copying-") as folder, running_postgresql() as server:
        site = Site(Path(folder), "sales.settings", deadline=600)
        site.run("-m", "django", "startproject", "sales", ".")
        (site.folder / "sales/models.py").write_text(MODELS)
        site.use(
            "measured",
            "DEBUG = False; INSTALLED_APPS += ['django_raftsqlite', 'sales']",
            f"DATABASES['default']['ENGINE'] = 'django_raftsqlite'; DATABASES['pg'] = {server.new_database()}",
        )
        for alias in ("default", "pg"):
            site.manage("migrate", "--run-syncdb", "--database", alias)
        print(f"{rows // 10:,} rows")
        site.shell(FILL.format(rows=rows // 10))
        djangos = []
        for source, target in DIRECTIONS:
            site.shell(f"Sale.objects.using({target!r}).delete()")
            lines = (
                f"dumpdata sales --database {source} -o sales.jsonl --format jsonl",
                f"loaddata sales.jsonl --database {target}",
            )
            djangos.append(10 * sum(measure(site, line)[0] for line in lines))
        copies = [f"raft copy --from {source} --to {target} --yes" for source, target in DIRECTIONS]
        small = [measure(site, line) for line in copies]
        print(f"{rows:,} rows")
        site.shell(FILL.format(rows=rows))
        large = [measure(site, line) for line in copies]
    missed = False
    for line, theirs, (_, least), (seconds, memory) in zip(copies, djangos, small, large, strict=True):
        print(
            f"{line}: {seconds / theirs:.2f} of the time of dumpdata and loaddata (target {MOST_TIME}), "
            f"{memory / least:.2f} times the memory of a tenth (target {MOST_MEMORY})"
        )
        missed |= seconds / theirs > MOST_TIME or memory / least > MOST_MEMORY
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
