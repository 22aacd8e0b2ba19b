from django.db import migrations

from django_raftsqlite.changes import Watch


class Migration(migrations.Migration):
    dependencies = [("demo", "0001_initial")]
    operations = [Watch("shop.Product")]
