"""Constants of Linux that a Python lacks if it was built against an old C library, as many of conda's are."""
from typing import Final

CLOCK_BOOTTIME: Final = 7
F_OFD_GETLK: Final = 36
F_OFD_SETLK: Final = 37
O_PATH: Final = 0o10000000
