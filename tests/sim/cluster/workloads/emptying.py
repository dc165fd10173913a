"""Deletes all data, for the checks that disk space is returned. The model does not follow, so no data check may."""
import kudu_storage.client as kudu
from sim.cluster.run import Run


def delete_all_rows(run: Run) -> None:
    """Of all tables that are not soft-deleted."""
    with run.connect() as client:
        for table in map(client.table, client.list_tables()):
            _delete_rows(table)


def _delete_rows(table: kudu.Table) -> None:
    keys = table.scanner().set_read_mode("snapshot").set_projected_column_names(table.schema.primary_keys())
    table.delete_arrow(keys.to_arrow(), on_error="collect")


def drop_all_tables(run: Run) -> None:
    """Soft-deleted ones too."""
    with run.connect() as client:
        for name in (*client.list_tables(), *client.list_soft_deleted_tables()):
            client.soft_delete_table(name, 0)
