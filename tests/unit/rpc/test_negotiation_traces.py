"""--rpc_trace_negotiation: a server logs how each connection authenticated, or why it was rejected."""
import logging

import pytest
from support.servers.secured import introduced, opened, showing, token, visit

from kudu_storage.errors import NegotiationFailed
from kudu_storage.rpc import ConnectionOptions


def test_a_negotiation_is_logged_only_on_request_and_on_one_line(caplog):
    caplog.set_level(logging.INFO)
    keyring = opened()
    visit(keyring)
    assert "RPC negotiation" not in caplog.text
    keyring.terms.logs_traces = True
    visit(keyring, ConnectionOptions("ada\nlovelace"))
    assert ("Negotiated authn=SASL; Client requested to use mechanism: PLAIN; "
            "Negotiation complete: OK, user ada\\nlovelace") in caplog.text


def test_a_rejected_token_is_logged_with_the_error_code(caplog):
    caplog.set_level(logging.INFO)
    keyring = introduced()
    keyring.terms.logs_traces = True
    with pytest.raises(NegotiationFailed):
        visit(keyring, ConnectionOptions(credentials=showing(token(-10, authn={"username": "ada"}))))
    assert "Negotiated authn=TOKEN; Sending RPC error: FATAL_INVALID_AUTHENTICATION_TOKEN" in caplog.text
    assert "Negotiation complete: Not authorized" in caplog.text
