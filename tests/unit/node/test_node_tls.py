"""A node's status under TLS."""
import time

from support.rpc.dated_certificates import dated, rpc_flags
from support.waiting import wait_until

from kudu_storage import Tls


def test_the_status_reports_a_certificate_that_expires_soon(nodes):
    ca = dated("ca", 4_000_000_000)
    certificate, trusted, key = rpc_flags(nodes.directory, dated("db", int(time.time()) + 3600, ca), ca).values()
    node = nodes.start("a", "a", tls=Tls(certificate=certificate, key=key, ca=trusted, members="db"))
    nodes.problem("a", "expires at")
    rpc_flags(nodes.directory, dated("db", 4_000_000_000, ca), ca)
    wait_until(lambda: not node.status().problems, "the renewal")
