"""A tablet server that rejects even new tokens, in virtual time."""
from unittest.mock import AsyncMock, Mock

import pytest
from support.virtual_time import run

from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.retry_policy import Next
from kudu_storage.errors import KuduTimedOut


@pytest.mark.parametrize("next_", [Next.AUTHENTICATE, Next.AUTHORIZE])
def test_the_client_backs_off_between_renewals(next_):
    async def main():
        renew, deadline = AsyncMock(), Deadline(30)
        cluster = Mock(open_table=renew, masters=Mock(renew_token=renew))
        with pytest.raises(KuduTimedOut, match="token expired"):
            for _ in range(100):
                await Cluster.after_failure(cluster, next_, "token expired", Mock(), Mock(), Mock(), deadline, "scan")
        assert renew.await_count > 1

    run(main())
