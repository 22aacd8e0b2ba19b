"""Creates, updates, deletes and bulk writes. The answer of a write includes the rows that it leaves."""

from ..grammar import Family
from .base import TYPES, each, quoted, shelf_id

writes = Family("writes")
COLUMNS = {
    "int": "number small big stock",
    "decimal": "price rate whole wide",
    "float": "ratio",
    "text": "name body code",
    "date": "day",
    "datetime": "start",
    "time": "clock",
    "duration": "length",
    "bool": "flag",
    "uuid": "token",
    "address": "address",
    "binary": "blob",
}
SHELF = f"shelf_id={shelf_id(1)}"

writes.add_for(TYPES, "$.input", "<$.value>", weight=6)
writes.add_for(TYPES, "$.input", "None", weight=0.5)
writes.add("int.input", *each("{}", "32768 -32769 2**31 2**63 2.7 '12' True"), weight=0.4)
writes.add("decimal.input", *each("D('{}')", "2.665 -0.125 0.005 99.99995 99999999.995 1E+9 -0.001 NaN"), weight=0.5)
writes.add("decimal.input", "0.1", "2.675", "7", "'1.005'", "D('1234567890123.456789')", weight=0.5)
writes.add("float.input", *each("float('{}')", "inf nan -0.0 1e308"), weight=0.3)
writes.add("text.input", *quoted("abcde", "abcd  ", "éééé", "x" * 13, "a\0b"), "12345", weight=0.5)
writes.add("datetime.input", "datetime(2024, 3, 31, 3, 30, tzinfo=ZoneInfo('Europe/Berlin'))")

for kind, names in COLUMNS.items():
    weight = {"int": 3, "decimal": 6, "text": 3, "datetime": 2}.get(kind, 0.5)
    writes.add(f"{kind}.column", *names.split())
    writes.add_for(kind, "any.input", "<$.column>=<$.input>", weight=weight)
    writes.add_for(kind, "any.input", "<$.column>=Cast(Value(<$.value>), <$.field>)", weight=weight / 6)
    writes.add_for(kind, "any.assignment", "<$.column>=<$>", weight=weight)
    for name in names.split():
        share = weight / len(names.split()) / 8
        writes.add_for(
            kind,
            "any.write",
            f"Item.objects.bulk_update([Item(id=1, {name}=<$.input>), Item(id=2, {name}=<$>)], ['{name}'])",
            f"len(Item.objects.bulk_create([Item(id=1, {SHELF}, {name}=<$.input>), Item(id=30, {SHELF})], "
            f"update_conflicts=True, unique_fields=['id'], update_fields=['{name}']))",
            weight=share,
        )
        # What was stored must be found by the value that is read.
        writes.add_for(
            kind,
            "any.write",
            f"(Item.objects.update({name}=<$>), [Item.objects.filter({name}=v).count() "
            f"for v in Item.objects.order_by('id').values_list('{name}', flat=True)])",
            weight=share * 2,
        )
writes.add_for("decimal float", "any.assignment", "<int.column>=<$>")
writes.add_for("int float", "any.assignment", "<decimal.column>=<$>")
writes.add_for("int decimal", "any.assignment", "ratio=<$>", "<text.column>=<$>", weight=0.3)
writes.add("any.assignment", "day=<datetime>", "start=<date>", "clock=<datetime>", weight=0.3)
writes.add("any.assignment", "<any.input>", weight=4)
writes.add("new.item", f"Item(id=<id.value>, {SHELF}, serial=<serial.value>, <any.input>)")
writes.add("id.value", "21", "22", "23", "24", "25", "26", "1")
writes.add("serial.value", "None", "None", "None", "10", "11")
writes.add("any.write", "Item.objects.update(<any.assignment>)", weight=10)
writes.add("any.write", "Item.objects.filter(<cond>).update(<any.assignment>)", weight=4)
writes.add("any.write", f"Item.objects.create(id=20, {SHELF}, <any.input>).id", weight=4)
writes.add(
    "any.write",
    "Item.objects.filter(<cond>).delete()",
    "<new.item>.save()",
    "len(Item.objects.bulk_create([<new.item>, <new.item>]))",
    "len(Item.objects.bulk_create([<new.item>, <new.item>, <new.item>], ignore_conflicts=True))",
    f"Item.objects.update_or_create(id=<id.value>, defaults=dict({SHELF}, <any.input>))[1]",
    weight=1.5,
)
writes.add(
    "any.write",
    "(Item.objects.update(end=Now()), Item.objects.filter(end=Item.objects.earliest('id').end).update(end=None))",
    "Shelf.objects.filter(floor__<any.operator>=<int.value>).delete()",
    weight=0.3,
)
