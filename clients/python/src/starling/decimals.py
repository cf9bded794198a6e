"""Numbers of JSON that a float would round. They are read and written as `Decimal`."""

import math
import secrets
from decimal import Context, Decimal, InvalidOperation

# `json` can't write given digits. So a `Decimal` becomes a string between marks that no other string has.
_MARK = secrets.token_hex(16)
# The program's own context may turn an invalid number into NaN.
_STRICT = Context(traps=[InvalidOperation])
# A float keeps every number that is shorter than this, unless the number is near the ends of its range.
_SHORTEST_ROUNDED = 17


def parse_fraction(text: str) -> float | Decimal:
    """Parses a number with a fraction or an exponent. Raises `ValueError` if it is out of range."""
    number = float(text)
    if len(text) < _SHORTEST_ROUNDED and 1e-300 < abs(number) < 1e15:
        return number
    shortest = repr(number)
    if shortest == text:
        return number
    if math.isinf(number):
        raise ValueError(f"{text} is too large for a float")
    try:
        exact = Decimal(text, _STRICT)
    except InvalidOperation as error:
        raise ValueError(f"the exponent of {text} is out of range") from error
    # C's `%.17g` writes 0.1 as 0.10000000000000001.
    is_float = exact == Decimal(shortest) or exact == Decimal(f"{number:.17g}")
    return number if is_float else exact


def marked(number: Decimal) -> str:
    """Returns the string that stands for a number until `unmarked` replaces it."""
    if not number.is_finite() or math.isinf(number):
        raise ValueError(f"{number} is outside the range of a float: store it as text")
    return f"{_MARK}{number}{_MARK}"


def unmarked(json: str) -> str:
    """Turns the marked strings of a JSON text into numbers."""
    return json.replace(f'"{_MARK}', "").replace(f'{_MARK}"', "")
