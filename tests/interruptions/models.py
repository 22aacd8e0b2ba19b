from django.db import models


class Item(models.Model):
    name = models.CharField(max_length=20, unique=True)
    open = models.BooleanField(db_index=True, default=True)
    count = models.IntegerField(default=0)

    class Meta:
        db_table = "item"
