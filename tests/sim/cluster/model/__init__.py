"""What the tables may contain, given all that clients have done and were told. Pure."""
import itertools

from sim.cluster.model.tables import Table


class Model:
    """Attributes:
        tables: All whose creation was acknowledged, including those that were dropped since.
        numbers: For values and names that must be unique.
    """

    def __init__(self) -> None:
        self.tables: list[Table] = []
        self.numbers = itertools.count(1)

    def live_tables(self) -> list[Table]:
        """The tables that certainly exist and are not soft-deleted."""
        return [table for table in self.tables if table.is_live]
