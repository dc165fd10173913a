"""Opens a pickled table of the synchronous client. Stored pickles name this module, so it cannot move."""
from kudu_storage.client.blocking_client import BlockingClient, BlockingOpenTable
from kudu_storage.client.settings import ClientSettings


def _reopened(settings: ClientSettings[BlockingClient], name: str, table_id: str) -> BlockingOpenTable:
    table = settings.shared_client().open_table(name, table_id)
    table.info = table._bound(table.info, name)
    return table
