"""Arithmetic, and the mathematical functions."""

from ..grammar import Family
from .base import each

numbers = Family("numbers")
numbers.add("any.arithmetic", "+", "-", "*", "/")
numbers.add("places.value", "2", "0", "1", "4", "-1")
numbers.add("exponent.value", "2", "0", "3", "-1")

numbers.add_for("int decimal float", "$", "(<$> <any.arithmetic> <$>)", weight=8)
numbers.add_for("int decimal float", "$", "(<$> <any.arithmetic> <$.value>)", weight=3)
numbers.add_for("decimal float", "$", "(<$> <any.arithmetic> <int>)", "(<int> <any.arithmetic> <$>)", weight=3)
numbers.add_for("int decimal float", "$", "(-<$>)", "Abs(<$>)", "Ceil(<$>)", "Floor(<$>)", "Sign(<$>)", weight=0.6)
numbers.add_for("int decimal", "$", "(<$> % <$>)", "Round(<$>)")
numbers.add("int", *each("<int>.{}(<int>)", "bitand bitor bitxor"), weight=0.3)
numbers.add("int", *each("<int>.{}(<count.value>)", "bitleftshift bitrightshift"), weight=0.2)
numbers.add("int", "Round(<int>, <places.value>)", "(<int> ** <exponent.value>)", weight=0.3)
numbers.add("count.value", "1", "0", "2", "3", "5", "20")
numbers.add("decimal", "Round(<decimal>, <places.value>)", weight=4)
numbers.add("decimal", "Mod(<decimal>, <decimal>)", "(<decimal> % <int.value>)", weight=0.5)
numbers.add("decimal", "ExpressionWrapper(<decimal>, DecimalField(max_digits=12, decimal_places=2))")
numbers.add("decimal", "ExpressionWrapper(<decimal> * <float>, DecimalField())", weight=0.3)
numbers.add("decimal", "Power(<decimal>, <exponent.value>, output_field=DecimalField())", weight=0.3)
numbers.add("decimal", "<any.curve>(<decimal>)", "Sqrt(Abs(<decimal>))", "Log(<decimal>, <decimal>)", weight=0.2)
numbers.add("float", "ExpressionWrapper(<decimal> <any.arithmetic> <float>, FloatField())")
numbers.add("float", "<any.curve>(<float>)", weight=3)
numbers.add("float", "<any.curve>(<int>)", "Round(<float>)", "Round(<float>, <places.value>)", "Mod(<int>, <int>)")
numbers.add("float", "Sqrt(Abs(<float>))", "Ln(Abs(<float>) + 1)", "ASin(Sin(<float>))", "Pi()", weight=0.5)
numbers.add("float", *each("{}(<float>, <float>)", "ATan2 Power Log Mod"), "Power(<int>, <int>)", weight=0.4)
numbers.add("any.curve", *each("{}", "Sin ACos ASin ATan Cos Cot Degrees Exp Ln Radians Sqrt Tan"))

numbers.add("cond", "Q(LessThan(Random(), 1.0))", weight=0.1)
numbers.add(
    "int.test", "<any.operator>=<decimal>", "<any.operator>=<float.value>", "<any.operator>=2**70", weight=0.4
)
numbers.add(
    "decimal.test", "<any.operator>=<int>", "<any.operator>=<float.value>", "<any.operator>=<float>", weight=0.4
)
numbers.add("float.test", "<any.operator>=<int>", "<any.operator>=<decimal>", weight=0.4)
