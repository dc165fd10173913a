"""The numbers of kudu.consensus.OperationType that replay tells apart."""
from typing import Final

NO_OP: Final = 1
WRITE_OP: Final = 3
ALTER_SCHEMA_OP: Final = 4
CHANGE_CONFIG_OP: Final = 5
PARTICIPANT_OP: Final = 6
