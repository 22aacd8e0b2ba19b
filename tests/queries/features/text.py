"""The functions and lookups of text, and regular expressions."""

from ..grammar import Family
from .base import each, quoted

text = Family("text")
text.add("length.value", "1", "2", "3", "5", "20")
text.add("any.length", "<length.value>", "<length.value>", "F('team')", "F('small')", "F('team') - 2")
text.add("text", "Lower(<text>)", "Upper(<text>)", weight=3)
text.add("text", *each("{}(<text>)", "Trim LTrim RTrim Reverse"))
text.add("text", *each("{}(<text>)", "MD5 SHA1 SHA224 SHA256 SHA384 SHA512"), weight=0.1)
text.add("text", *each("{}(<text>, <any.length>)", "Left Right Repeat LPad RPad Substr"), weight=0.7)
text.add("text", *each("{}(<text>, <any.length>, <text>, output_field=TextField())", "LPad RPad"), weight=0.5)
text.add(
    "text",
    "Substr(<text>, <any.length>, <any.length>)",
    "Replace(<text>, <text>, <text>, output_field=TextField())",
    "Concat(<text>, <text>, output_field=TextField())",
    "Concat(<text>, Value('-'), <any.expression>, output_field=TextField())",
)
text.add("text", "Chr(Cast(<int>, IntegerField()))", "Chr(F('stock') + 1000)", "F('<text.name>')[1:3]", weight=0.3)
text.add("text", "Collate(<text>, 'C')", weight=0.05)
text.add("int", "Length(<text>)", "Ord(<text>)", "StrIndex(<text>, <text>)")
text.add("int", "Length(<binary>)", weight=0.1)
text.add("any.pattern", *each("{}", "contains icontains startswith istartswith endswith iendswith iexact"))
text.add("text.test", "<any.pattern>=<text.value>", weight=8)
text.add("text.test", "<any.pattern>=<text>", weight=4)
text.add_for("int decimal date uuid address", "$.test", "<any.pattern>=<piece.value>", weight=0.5)
text.add("piece.value", *quoted("1", "0", ".5", "00", "-", "10.", "ABC", "abcdef0-0", "f00", "-02-"))

regex = Family("regex")
regex.add("text.test", "regex=r'<regex.whole>'", "iregex=r'<regex.whole>'", weight=2)
regex.add("regex.whole", "<regex.part>", "<regex.part><regex.part>", "^<regex.part>", "<regex.part>$")
regex.add("regex.whole", "^<regex.part><regex.part>$", "<regex.part>|<regex.part>", "(?i)<regex.part>", weight=0.5)
regex.add("regex.part", "<regex.atom>", "<regex.atom><regex.repeat>", weight=5)
regex.add("regex.part", *each(r"\{}<regex.atom>", "y m Y A b"), *each(r"<regex.atom>\{}", "y M Z"), weight=0.3)
regex.add("regex.part", "(<regex.part>|<regex.part>)", "(?:<regex.part>)+", "(?=<regex.atom>)", r"(.)\1", weight=0.5)
regex.add("regex.repeat", "+", "*", "?", "{2}", "{1,3}", "+?")
regex.add("regex.atom", *each("{}", r"a n A é ß м Σ cat . \. \d \D \w \W \s \S \n [a-z] [^a-z] [A-ZÉ] [\d_] []a] \\"))
regex.add("regex.atom", *each("[[:{}:]]", "digit alpha alnum upper lower space punct xdigit"), weight=0.6)
